//! DescribeClientQuotas (key 48): the entities that match a filter, each with its own quotas.

use kafka_protocol::messages::{
    DescribeClientQuotasRequest, DescribeClientQuotasResponse,
    describe_client_quotas_response::{EntityData, EntryData, ValueData},
};
use norn_core::{
    admin::check_quota_filter,
    quota::{Entity, Rates},
};
use norn_env::task;
use norn_node::controller::Controller;

use super::{
    Call,
    common::{admin::quota_hosts, request::strings::str_bytes},
};
use crate::server::Reply;

/// The number of entities that are handled in one step, which takes well below a millisecond.
const ENTITIES_AT_ONCE: usize = 256;

pub(super) async fn handle(
    call: Call,
    request: DescribeClientQuotasRequest,
    controller: &Controller,
) -> Reply {
    let filter = || {
        let components = request.components.iter();
        components.map(|component| {
            (component.entity_type.as_str(), component.match_type, component._match.as_deref())
        })
    };
    let response = DescribeClientQuotasResponse::default();

    // This check needs no yields: it stops at the first duplicate, and there are only three entity types.
    if let Err(error) = check_quota_filter(filter()) {
        let message = Some(str_bytes(&error.to_string()));
        return call.ready(
            &response.with_entries(None).with_error_code(error.code().code()).with_error_message(message),
        );
    }

    // A valid filter with an address has no other component. The response repeats the host's name, by which clients look it up.
    let mut filter: Vec<_> = filter().collect();
    let mut host = None;
    let address = match filter[..] {
        [(kind, _, name)] => {
            quota_hosts::address(kind, name, call.received + quota_hosts::LOOKUP_TIMEOUT).await
        }
        _ => None,
    };
    if let (Some(address), [(_, _, name)]) = (&address, &mut filter[..]) {
        host = name.replace(address.as_str());
    }

    // Refresh the metadata first, because another broker may have just acknowledged a change.
    controller.refresh().await;
    let image = controller.image();
    task::compute(image.quotas().len() > ENTITIES_AT_ONCE, || {
        let matching = image.quotas().matching(&filter, request.strict);
        let entries = matching.into_iter().map(|(entity, rates)| entry(entity, host, rates)).collect();
        call.ready(&response.with_entries(Some(entries)).with_error_message(None))
    })
}

fn entry(entity: &Entity, host: Option<&str>, rates: &Rates) -> EntryData {
    let parts = entity.parts().map(|(kind, name)| {
        EntityData::default().with_entity_type(str_bytes(kind)).with_entity_name(host.or(name).map(str_bytes))
    });
    let values = rates
        .iter()
        .map(|(kind, rate)| ValueData::default().with_key(str_bytes(kind.key())).with_value(rate.get()));
    EntryData::default().with_entity(parts.collect()).with_values(values.collect())
}
