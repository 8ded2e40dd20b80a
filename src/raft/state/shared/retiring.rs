//! The end of a replica's state, when the replica is removed and the node goes on.

use super::Shared;
use crate::used::Share;
use quorate_host::{Urgency, background};
use quorate_machine::Machine;

impl Shared {
    /// Gives up the callers that still wait, and counts the state's bytes no longer. The state is freed with the last handle to the
    /// replica: until then somebody may read it, and must not find it empty.
    pub(crate) fn retire(&self) {
        let mut state = self.state.lock();
        self.used
            .replace(std::mem::take(&mut state.share), Share::default());
        let proposed = std::mem::take(&mut state.proposed);
        let parked = std::mem::take(&mut state.parked);
        // Under the lock, so that no long entry is counted after this.
        self.is_retired.send_replace(true);
        drop(state);
        // The state is unlocked first, because the callers' callbacks may need it.
        drop((proposed, parked));
    }

    /// Waits until the replica is removed.
    pub(crate) async fn retired(&self) {
        let mut retired = self.is_retired.subscribe();
        // Can't fail, because `self` has the sender.
        let _ = retired.wait_for(|&retired| retired).await;
    }
}

impl Drop for Shared {
    /// Frees a removed replica's state in another thread, because that may take seconds.
    fn drop(&mut self) {
        if !*self.is_retired.borrow() {
            return;
        }
        let empty = Machine::at_start_of_log(self.group);
        let machine = std::mem::replace(&mut self.state.get_mut().machine, empty);
        quorate_host::spawn_unless_ending(async move {
            let freed = background("quorate-free", Urgency::Lowest, move || {
                drop(machine);
                Ok(())
            });
            if let Err(e) = freed.await {
                tracing::warn!("a removed replica was not freed in the background: {e}");
            }
        });
    }
}
