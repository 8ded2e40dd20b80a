//! A node's environment: clock, network, disk, memory and load. A simulation replaces it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::mpsc;

use super::config_check::CheckConfig;
use quorate_host::{
    BusyTime, Clock, LookAtMemory, Network, Tcp, Uptime, system_busy_time, system_clock, system_memory,
    system_uptime,
};
use quorate_storage::{Directory, Disk, StartFlusher, Synced, Tell, flusher_thread};

/// Opens the node's disk. Called when its addresses are already bound.
pub type OpenDisk = dyn Fn() -> io::Result<Arc<dyn Disk>> + Send + Sync;

/// The functions through which a node reaches the machine that it runs on.
#[derive(Clone)]
pub struct Env {
    pub clock: Clock,
    pub uptime: Uptime,
    pub network: Arc<dyn Network>,
    pub open_disk: Arc<OpenDisk>,
    pub start_flusher: Arc<StartFlusher>,
    pub look_at_memory: LookAtMemory,
    pub busy_time: BusyTime,
    /// `None`: the configuration isn't read from anything that can change.
    pub check_config: Option<Arc<CheckConfig>>,
}

impl Env {
    /// The machine's clock, TCP and memory, and the directory `dir` as the disk.
    #[must_use]
    pub fn real(dir: &Path) -> Env {
        let dir = dir.to_path_buf();
        Env {
            clock: system_clock(),
            uptime: system_uptime(),
            network: Arc::new(Tcp),
            open_disk: Arc::new(move || Ok(Arc::new(Directory::open(&dir)?))),
            start_flusher: Arc::new(flusher_thread),
            look_at_memory: system_memory(Path::new("/")),
            busy_time: system_busy_time(),
            check_config: None,
        }
    }
}

/// Returns the callback to which the flusher hands each synced frame. A task of this runtime then runs the callbacks
/// of all groups in the frame, so that a frame causes only one wake-up.
#[expect(
    clippy::disallowed_methods,
    reason = "it holds no more than the groups' unfinished writes"
)]
pub(crate) fn tell_here() -> Tell {
    let (synced, mut reply) = mpsc::unbounded_channel::<Synced>();
    quorate_host::spawn(async move {
        while let Some(synced) = reply.recv().await {
            synced.tell();
        }
    });
    // Sending fails only when the runtime has ended. Then nothing waits for the frame.
    Box::new(move |frame| drop(synced.send(frame)))
}
