//! Compares the settings that decide which records a share group gets. A mirror does not copy them.

use kafka_protocol::messages::{DescribeConfigsRequest, describe_configs_request::DescribeConfigsResource};
use norn_client::str_bytes;
use norn_core::{
    acl::Operation,
    metadata::{GroupSettings, OffsetReset},
    mirror::incompatibility::{Incompatibility, IncompatibilityKind},
};
use norn_protocol::{ErrorCode, types::NodeId};

use super::{Mirrors, error::RoundError, findings::Findings, reader::Reader};

/// The type of a group in DescribeConfigs.
const GROUP_RESOURCE: i8 = 32;
const OFFSET_RESET: &str = "share.auto.offset.reset";
const ISOLATION_LEVEL: &str = "share.isolation.level";
const DELIVERY_LIMIT: &str = "share.delivery.count.limit";
const COMPARED: [&str; 3] = [OFFSET_RESET, ISOLATION_LEVEL, DELIVERY_LIMIT];

/// Compares the settings of the share groups. `groups` lists the mirrored topics that each group reads.
pub(super) async fn compare(
    mirrors: &Mirrors,
    reader: &mut Reader,
    broker: NodeId,
    groups: &[(String, Vec<String>)],
    findings: &mut Findings,
) -> Result<(), RoundError> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_configuration_keys(Some(COMPARED.map(str_bytes).to_vec()));
    let resources = groups.iter().map(|(id, _)| resource.clone().with_resource_name(str_bytes(id))).collect();
    let response =
        reader.call(Some(broker), &DescribeConfigsRequest::default().with_resources(resources)).await?;

    let image = mirrors.controller.image();
    for (id, topics) in groups {
        let result = response.results.iter().find(|result| result.resource_name.as_str() == id.as_str());
        let result = result.ok_or_else(|| RoundError::GroupOmitted { group: id.clone() })?;
        let incompatibility = |subject: &str, text: &str| {
            Incompatibility::new(IncompatibilityKind::Group, &format!("{id}:{subject}"), topics.clone(), text)
        };
        if let Some(code) = ErrorCode::try_from_code(result.error_code) {
            let text = format!(
                "the source returned {code:?} for the settings of share group {id}: grant the mirror's \
                 user {} on the group, or compare them yourself",
                Operation::DescribeConfigs
            );
            if code.is_retriable() {
                findings.error(None, text);
            } else {
                findings.difference(incompatibility("settings", &text));
            }
            continue;
        }

        let here = mirrors.group_protocols.defaults.of(&image, id);
        for config in &result.configs {
            let name = config.name.as_str();
            if let Some(value) = config.value.as_deref().filter(|value| differs(&here, name, value)) {
                let text = format!(
                    "share group {id} has {name}={value} only at the source: set it in this cluster with \
                     `norn group config`"
                );
                findings.difference(incompatibility(name, &text));
            }
        }
    }
    Ok(())
}

fn differs(here: &GroupSettings, name: &str, value: &str) -> bool {
    match name {
        OFFSET_RESET => OffsetReset::parse(value) != Some(here.share_auto_offset_reset),
        ISOLATION_LEVEL => value.eq_ignore_ascii_case("read_committed") != here.share_read_committed,
        DELIVERY_LIMIT => value.parse::<i16>().is_ok_and(|limit| limit != here.share_delivery_count_limit),
        _ => false,
    }
}
