//! Temporary conversions for callers whose error type is still `String`.

use crate::{
    certificates::CertificateError,
    error::InvalidSpec,
    member_client::ConnectError,
    recovery::error::RecoveryError,
    storage::transfer::TransferError,
    tasks::{error::TaskError, leader::LeaderTransferError},
};

macro_rules! into_string {
    ($($error:ty),*) => {$(
        impl From<$error> for String {
            fn from(error: $error) -> Self {
                error.to_string()
            }
        }
    )*};
}

into_string!(
    CertificateError,
    ConnectError,
    InvalidSpec,
    LeaderTransferError,
    RecoveryError,
    TaskError,
    TransferError
);
