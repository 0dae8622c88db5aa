//! AlterClientQuotas (key 49). All valid entries of a request are sent to the controller in a single request.

use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse,
    alter_client_quotas_request::EntryData,
    alter_client_quotas_response::{self as response, EntityData},
};
use norn_core::{
    controller::{Failure, Request},
    quota::{QuotaChange, QuotaError},
};
use norn_env::clock::Instant;
use norn_node::{
    controller::{Controller, RequestError},
    security::audit::Audit,
};

use super::{
    Call, REQUEST_TIMEOUT, Yielder,
    common::{
        admin::{
            item_results::{ItemResults, duplicates},
            quota_hosts,
        },
        request::strings::str_bytes,
    },
};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: AlterClientQuotasRequest,
    controller: &Controller,
    audit: &Audit,
) -> Reply {
    let mut parsed = Vec::with_capacity(request.entries.len());
    let mut yielder = Yielder::default();
    for entry in &request.entries {
        yielder.tick().await;
        parsed.push(parse(entry, call.received + quota_hosts::LOOKUP_TIMEOUT).await);
    }

    let repeated = duplicates(parsed.iter().flatten().map(|change| change.entity.clone()));
    for change in &mut parsed {
        if let Some(entity) = change.as_ref().ok().and_then(|change| repeated.get(&change.entity)) {
            *change = Err(QuotaError::DuplicateEntity(entity.clone()));
        }
    }

    let changes = parsed.iter().flatten().cloned().collect();
    let altered = alter(controller, changes, request.validate_only, call.received + REQUEST_TIMEOUT).await;
    let mut results = altered.unwrap_or_else(|error| ItemResults::AllFailed(error.into()));
    let mut entries = Vec::with_capacity(parsed.len());
    for (entry, change) in request.entries.iter().zip(parsed) {
        yielder.tick().await;
        let failure = match change {
            Err(error) => Some(Failure { code: error.code(), message: error.to_string() }),
            Ok(change) => {
                let failure = results.next().err();
                if !request.validate_only {
                    call.audit_change(audit, failure.as_ref(), &described(&change));
                }
                failure
            }
        };
        entries.push(entry_response(entry, failure));
    }
    call.ready(&AlterClientQuotasResponse::default().with_entries(entries))
}

async fn parse(entry: &EntryData, deadline: Instant) -> Result<QuotaChange, QuotaError> {
    // A valid entity with an address has no other part.
    let address = match &entry.entity[..] {
        [part] => quota_hosts::address(&part.entity_type, part.entity_name.as_deref(), deadline).await,
        _ => None,
    };
    let parts = entry.entity.iter();
    let entity =
        parts.map(|part| (part.entity_type.as_str(), address.as_deref().or(part.entity_name.as_deref())));
    let edits = entry.ops.iter().map(|op| {
        let rate = if op.remove { None } else { Some(op.value) };
        (op.key.as_str(), rate)
    });
    QuotaChange::parse(entity, edits)
}

async fn alter(
    controller: &Controller,
    changes: Vec<QuotaChange>,
    validate_only: bool,
    deadline: Instant,
) -> Result<ItemResults<()>, RequestError> {
    if changes.is_empty() {
        return Ok(ItemResults::Each(vec![].into_iter()));
    }
    Ok(ItemResults::from(controller.request(Request::AlterQuotas { changes, validate_only }, deadline).await))
}

/// Describes a change for the audit log.
fn described(change: &QuotaChange) -> String {
    let edits = change.edits.iter().map(|(kind, rate)| match rate {
        Some(rate) => format!("{}={rate:?}", kind.key()),
        None => format!("no {}", kind.key()),
    });
    format!("set the quotas {} for {}", edits.collect::<Vec<_>>().join(", "), change.entity)
}

fn entry_response(entry: &EntryData, failure: Option<Failure>) -> response::EntryData {
    let entity = entry.entity.iter().map(|part| {
        EntityData::default()
            .with_entity_type(part.entity_type.clone())
            .with_entity_name(part.entity_name.clone())
    });
    response::EntryData::default()
        .with_entity(entity.collect())
        .with_error_code(failure.as_ref().map_or(0, |failure| failure.code.code()))
        .with_error_message(failure.map(|failure| str_bytes(&failure.message)))
}
