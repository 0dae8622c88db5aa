//! The enumerations of an ACL, with Kafka's codes and names.

use std::fmt;

use norn_protocol::ErrorCode;
use serde::{Deserialize, Serialize};

/// The authorized operations in responses to clients that have not requested them (KIP-430).
pub const OPERATIONS_NOT_REQUESTED: i32 = i32::MIN;

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident { $($variant:ident = $code:literal, $name:literal;)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
        pub enum $kind { $($variant,)* }

        impl $kind {
            /// All values, by code.
            pub const VALUES: &'static [$kind] = &[$($kind::$variant,)*];

            /// The number in Kafka's protocol.
            pub fn code(self) -> i8 {
                match self { $($kind::$variant => $code,)* }
            }

            /// The value with this number. `None` for a number that is unknown, or valid only in filters.
            pub fn from_code(code: i8) -> Option<$kind> {
                $kind::VALUES.iter().copied().find(|value| value.code() == code)
            }

            /// The name as Kafka's tools print it.
            pub fn name(self) -> &'static str {
                match self { $($kind::$variant => $name,)* }
            }

            /// Reads a name in any case, with or without `-` and `_` between its words.
            pub fn parse(text: &str) -> Option<$kind> {
                $kind::VALUES.iter().copied().find(|value| letters(value.name()) == letters(text))
            }
        }

        impl fmt::Display for $kind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.name())
            }
        }
    )*};
}

fn letters(text: &str) -> String {
    text.replace(['-', '_'], "").to_ascii_uppercase()
}

kinds! {
    /// An operation that a client performs on a resource. ACLs for the last three operations are stored, but no request needs
    /// them.
    Operation {
        All = 2, "ALL";
        Read = 3, "READ";
        Write = 4, "WRITE";
        Create = 5, "CREATE";
        Delete = 6, "DELETE";
        Alter = 7, "ALTER";
        Describe = 8, "DESCRIBE";
        ClusterAction = 9, "CLUSTER_ACTION";
        DescribeConfigs = 10, "DESCRIBE_CONFIGS";
        AlterConfigs = 11, "ALTER_CONFIGS";
        IdempotentWrite = 12, "IDEMPOTENT_WRITE";
        CreateTokens = 13, "CREATE_TOKENS";
        DescribeTokens = 14, "DESCRIBE_TOKENS";
        TwoPhaseCommit = 15, "TWO_PHASE_COMMIT";
    }

    /// The type of a resource. Norn stores ACLs of the last two, and no request needs them.
    ResourceType {
        Topic = 2, "TOPIC";
        Group = 3, "GROUP";
        Cluster = 4, "CLUSTER";
        TransactionalId = 5, "TRANSACTIONAL_ID";
        DelegationToken = 6, "DELEGATION_TOKEN";
        User = 7, "USER";
    }

    /// Whether an ACL matches a resource name exactly or by prefix.
    PatternType {
        Literal = 3, "LITERAL";
        Prefixed = 4, "PREFIXED";
    }

    /// The effect of an ACL.
    Permission {
        Deny = 2, "DENY";
        Allow = 3, "ALLOW";
    }
}

impl Operation {
    /// Whether permission for this operation includes permission for `other`.
    pub(super) fn implies(self, other: Operation) -> bool {
        use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        matches!((self, other), (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs))
    }
}

impl ResourceType {
    /// Returns a bit mask of this resource type's operations that `permits` accepts. An operation's code is its bit position
    /// (KIP-430).
    pub fn operation_bits(self, permits: impl Fn(Operation) -> bool) -> i32 {
        let permitted = self.operations().iter().filter(|operation| permits(**operation));
        permitted.fold(0, |bits, operation| bits | (1 << operation.code()))
    }

    /// The operations that apply to this type (Kafka's `AclEntry.supportedOperations`).
    pub fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            ResourceType::Topic => {
                &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
            }
            ResourceType::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            ResourceType::Cluster => {
                &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite]
            }
            ResourceType::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            ResourceType::DelegationToken => &[Describe],
            ResourceType::User => &[CreateTokens, DescribeTokens],
        }
    }

    /// The error for a denied operation on a resource of this type.
    pub fn denial(self) -> ErrorCode {
        match self {
            ResourceType::Topic => ErrorCode::TopicAuthorizationFailed,
            ResourceType::Group => ErrorCode::GroupAuthorizationFailed,
            ResourceType::Cluster => ErrorCode::ClusterAuthorizationFailed,
            ResourceType::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
            ResourceType::DelegationToken | ResourceType::User => {
                ErrorCode::DelegationTokenAuthorizationFailed
            }
        }
    }
}
