//! Settings of distributed tracing.

use tonic::transport::Endpoint;

use base::flags::Given;

use super::Refusal;
use crate::traces::TracesConfig;

/// The sampling rate is given per million calls.
const MILLION: u32 = 1_000_000;

/// Returns `None` if tracing is disabled.
pub(super) fn build(given: &Given) -> Result<Option<TracesConfig>, Refusal> {
    let rate = given.integer("experimental-distributed-tracing-sampling-rate");
    if rate < 0 {
        return Err(Refusal::invalid("tracing sampling rate must be positive".to_owned()));
    }
    let per_million =
        u32::try_from(rate).ok().filter(|rate| *rate <= MILLION).ok_or_else(|| {
            Refusal::invalid(format!("tracing sampling rate must be less than {MILLION}"))
        })?;
    if !given.switch("experimental-enable-distributed-tracing") {
        return Ok(None);
    }
    let text =
        |name: &str| given.text(&format!("experimental-distributed-tracing-{name}")).to_owned();
    let config = TracesConfig {
        address: text("address"),
        service_name: text("service-name"),
        instance_id: text("instance-id"),
        per_million,
    };
    endpoint(&config)?;
    Ok(Some(config))
}

/// Returns the collector's endpoint.
pub(crate) fn endpoint(config: &TracesConfig) -> Result<Endpoint, Refusal> {
    let address = &config.address;
    Endpoint::from_shared(format!("http://{address}")).map_err(|error| {
        let flag = "experimental-distributed-tracing-address";
        Refusal::invalid(format!("invalid value {address:?} for flag -{flag}: {error}"))
    })
}
