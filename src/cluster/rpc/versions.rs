//! The wire version that each request between nodes came with.

use super::messages::PeerRequest;
use super::payloads::{CopyRequest, MemoryRequest, PubSubRequest, ScriptRequest};
use crate::settings::Setting;
use quorate_machine::Read;

/// Whether a setting or its value came with wire version 18.
fn is_since_18(setting: Setting, value: u64) -> bool {
    setting >= Setting::ScriptTimeLimit || is_new_policy(setting, value)
}

/// Whether this is a policy that release 0.1.0 doesn't have.
pub(crate) fn is_new_policy(setting: Setting, value: u64) -> bool {
    setting == Setting::MaxMemoryPolicy && value > quorate_base::Policy::VolatileTtl as u64
}

impl PeerRequest {
    /// The wire version that the request came with. The links don't send it to older peers, whose programs can't decode it. An arm may look
    /// into a request, if only some of its contents are newer.
    #[must_use]
    pub fn since(&self) -> u32 {
        match self {
            PeerRequest::Read(read) => since_of_read(read),
            PeerRequest::Copy(request) => since_of_copy(request),
            PeerRequest::PubSub(request) => since_of_pub_sub(request),
            PeerRequest::LastEntries | PeerRequest::Delivered { .. } | PeerRequest::Loans(_) => 21,
            PeerRequest::IsNumberAhead(_)
            | PeerRequest::Turn { .. }
            | PeerRequest::Disputed(_)
            | PeerRequest::Bundle(_)
            | PeerRequest::PulseWithReport(_)
            | PeerRequest::WhyLeading
            | PeerRequest::Activity(_)
            | PeerRequest::ImportMark
            | PeerRequest::OpenTransactions => 20,
            PeerRequest::Absences(..)
            | PeerRequest::Entry(_)
            | PeerRequest::PulseWithVitals(_)
            | PeerRequest::Readmit(_)
            | PeerRequest::SharedSettings
            | PeerRequest::Capacity
            | PeerRequest::HostMaster(..) => 19,
            PeerRequest::Captured { .. }
            | PeerRequest::Script(ScriptRequest::EndCalls | ScriptRequest::Loaded)
            | PeerRequest::Pause(_)
            | PeerRequest::StoredSettings(_)
            | PeerRequest::NewSettings(_)
            | PeerRequest::Archiving { .. }
            | PeerRequest::ClusterState
            | PeerRequest::BeginBatch(..)
            | PeerRequest::Visit(_)
            | PeerRequest::PulseWithLoad
            | PeerRequest::Traffic(_)
            | PeerRequest::Memory(MemoryRequest::Uses(_))
            | PeerRequest::Holdings => 18,
            PeerRequest::Settings(all) if all.iter().any(|&(one, value)| is_since_18(one, value)) => 18,
            PeerRequest::Propose(_)
            | PeerRequest::Begin(_)
            | PeerRequest::Query { .. }
            | PeerRequest::Confirm
            | PeerRequest::Digest(_)
            | PeerRequest::Inspect(_)
            | PeerRequest::Settle { .. }
            | PeerRequest::Wait { .. }
            | PeerRequest::Leave(_)
            | PeerRequest::Script(_)
            | PeerRequest::Track(_)
            | PeerRequest::Recover(_)
            | PeerRequest::Settings(_)
            | PeerRequest::Memory(_)
            | PeerRequest::Size
            | PeerRequest::Replicas { .. }
            | PeerRequest::Reserve { .. }
            | PeerRequest::Contended(_)
            | PeerRequest::Release
            | PeerRequest::Pulse
            | PeerRequest::Disk { .. }
            | PeerRequest::About
            | PeerRequest::Moving
            | PeerRequest::Admit(_)
            | PeerRequest::Members
            | PeerRequest::Users(_)
            | PeerRequest::NewUsers(_)
            | PeerRequest::Slots
            | PeerRequest::Load
            | PeerRequest::SlowSteps { .. }
            | PeerRequest::SlotLoads => 16,
            PeerRequest::Time | PeerRequest::Home => 17,
        }
    }
}

/// See [`PeerRequest::since`].
fn since_of_copy(request: &CopyRequest) -> u32 {
    match request {
        CopyRequest::BackupPart { .. } => 21,
        CopyRequest::NativePart { .. } => 19,
        CopyRequest::ValkeyPart { .. } => 18,
        _ => 16,
    }
}

/// See [`PeerRequest::since`].
fn since_of_pub_sub(request: &PubSubRequest) -> u32 {
    match request {
        PubSubRequest::Undelivered(_)
        | PubSubRequest::UndeliveredAt(..)
        | PubSubRequest::Deliver(..)
        | PubSubRequest::Announce(..) => 18,
        _ => 16,
    }
}

/// See [`PeerRequest::since`].
fn since_of_read(read: &Read) -> u32 {
    match read {
        Read::Session(_) => 20,
        _ if read.is_watch() => 19,
        Read::Pipeline { .. } | Read::Settings | Read::Captured { .. } => 18,
        _ => 16,
    }
}
