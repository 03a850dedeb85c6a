//! `status`, `doctor` and `support-bundle`.
