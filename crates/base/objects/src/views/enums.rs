//! The string fields that have a fixed set of values. `types.txt` assigns them.

use super::{Accepts, FromJson, Json};
use std::fmt;

macro_rules! enums {
    ($($name:ident: $($variant:ident)|+;)*) => {$(
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name<'a> {
            $($variant,)+
            /// The field is absent or empty.
            Unset,
            Other(&'a str),
        }

        impl<'a> $name<'a> {
            pub fn as_str(self) -> &'a str {
                match self {
                    $(Self::$variant => stringify!($variant),)+
                    Self::Unset => "",
                    Self::Other(text) => text,
                }
            }
        }

        impl<'a> FromJson<'a> for $name<'a> {
            fn from_json(json: Json<'a>) -> Self {
                match json.as_str().unwrap_or_default() {
                    $(stringify!($variant) => Self::$variant,)+
                    "" => Self::Unset,
                    other => Self::Other(other),
                }
            }
        }

        impl Accepts<$name<'_>> for $name<'_> {
            fn encode(value: $name<'_>) -> crate::Value {
                value.as_str().into()
            }
        }

        impl fmt::Display for $name<'_> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }
    )*};
}

enums! {
    BindingMode: Immediate | WaitForFirstConsumer;
    ClaimPhase: Pending | Bound | Lost;
    CompletionMode: NonIndexed | Indexed;
    ConcurrencyPolicy: Allow | Forbid | Replace;
    ConditionStatus: True | False | Unknown;
    DnsPolicy: ClusterFirst | ClusterFirstWithHostNet | Default | None;
    FailurePolicy: Fail | Ignore;
    PodManagementPolicy: OrderedReady | Parallel;
    PodPhase: Pending | Running | Succeeded | Failed | Unknown;
    ReclaimPolicy: Retain | Delete | Recycle;
    RestartPolicy: Always | OnFailure | Never;
    ServiceType: ClusterIP | NodePort | LoadBalancer | ExternalName;
    TrafficPolicy: Cluster | Local;
    UpdateStrategy: RollingUpdate | Recreate | OnDelete;
    VolumeMode: Filesystem | Block;
    VolumePhase: Pending | Available | Bound | Released | Failed;
}

impl PodPhase<'_> {
    pub fn is_finished(self) -> bool {
        matches!(self, PodPhase::Succeeded | PodPhase::Failed)
    }
}
