//! The authorizer.

use norn_core::acl::MODE_SETTING;
use norn_core::metadata::ConfigType::{Boolean, String};
use norn_core::metadata::{Allowed, ConfigDef};

use super::{dynamic, nullable, with_default};

pub(super) const AUTHORIZER: [ConfigDef; 4] = [
    with_default(
        "authorizer.class.name",
        String,
        "",
        Allowed::Any,
        "With org.apache.kafka.metadata.authorizer.StandardAuthorizer, ACLs decide what each client may do.",
    ),
    nullable(
        "super.users",
        String,
        Allowed::Any,
        "Principals that no ACL restricts, with semicolons between them, as in User:alice;User:CN=ops,O=example.",
    ),
    with_default(
        "allow.everyone.if.no.acl.found",
        Boolean,
        "false",
        Allowed::Any,
        "Whether all clients may use a resource that has no ACL at all.",
    ),
    dynamic(with_default(
        MODE_SETTING,
        String,
        "enforce",
        Allowed::OneOf(&["enforce", "audit"]),
        "With audit, denials are only logged, except for requests that change users, ACLs or this mode. A \
         dynamic value applies to all brokers. Not a setting of Kafka.",
    )),
];
