//! A process that is a cluster by itself, with every kind of file that a start reads.

use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use quorate::host::system_clock;
use quorate::host::tls::Authority;
use serde_json::Value;

use test_support::nodes::free_port;
use test_support::wait::eventually;
use test_support::wire::Client;

pub const PASSWORD: &str = "sesame";
/// Many of these nodes run at the same time.
pub const PATIENCE: std::time::Duration = std::time::Duration::from_secs(90);

/// Held until a new process listens. Dozens that begin at the same moment would starve the clusters of other tests.
static LAUNCHING: Mutex<()> = Mutex::new(());

pub struct Lone {
    dir: tempfile::TempDir,
    pub client: SocketAddr,
    pub tls_client: SocketAddr,
    /// The limit of open files. `None`: that of the test.
    pub files: Option<usize>,
    child: Option<Child>,
}

impl Lone {
    /// Writes the files, and starts nothing.
    pub fn prepare() -> Lone {
        let [client, tls_client, peer, admin] =
            [(); 4].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
        let node = Lone {
            dir: tempfile::tempdir().expect("a directory can be made"),
            client,
            tls_client,
            files: None,
            child: None,
        };
        let config = format!(
            "[cluster]\nname = 'lone'\nshards = 1\ncoordinators = 1\nreplication = 1\ndata_dir = 'data'\n[timeouts]\n[limits]\n\
             [access]\nacl_file = 'users.acl'\n[peers]\nsecret_file = 'secret'\n[archive]\ndir = 'mount/archive'\n\
             [tls]\nports = ['peer']\ncertificate = 'node.pem'\nkey = 'node.key'\nauthority = 'authority.pem'\n\
             [[node]]\nid = 1\nthreads = 1\nclient = '{client}'\ntls_client = '{tls_client}'\npeer = '{peer}'\nadmin = '{admin}'\n"
        );
        node.write("quorate.toml", &config);
        node.write("users.acl", "user ann on nopass ~* +@read\n");
        node.write("secret", &"s".repeat(32));
        node.write("password", PASSWORD);
        node.certify(&Authority::new("test", system_clock()()).expect("it is made"));
        fs::create_dir(node.path("mount")).expect("a directory can be made");
        std::os::unix::fs::symlink(test_support::program(), node.path("quorate"))
            .expect("a link can be made");
        node
    }

    pub fn certify(&self, authority: &Authority) {
        let issued = authority.for_node("node", &[], "quorate-node", system_clock()());
        let issued = issued.expect("it is issued");
        self.write("authority.pem", authority.certificate());
        self.write("node.pem", &issued.certificate);
        self.write("node.key", &issued.key);
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("a file can be written");
    }

    /// Changes the config file.
    pub fn edit(&self, old: &str, new: &str) {
        let text = fs::read_to_string(self.path("quorate.toml")).expect("it is there");
        assert!(text.contains(old), "the config lacks {old}");
        self.write("quorate.toml", &text.replace(old, new));
    }

    /// A program that runs in the node's working directory.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.dir.path()).stdin(Stdio::null());
        command
    }

    pub fn server(&self) -> Command {
        let mut command = match self.files {
            None => self.command(self.path("quorate")),
            Some(files) => {
                let mut shell = self.command("sh");
                shell.args(["-c", &format!("ulimit -n {files}; exec ./quorate \"$@\""), "sh"]);
                shell
            }
        };
        command.args(["server", "--config=quorate.toml", "--node=1"]);
        command
            .env("QUORATE_REQUIREPASS_FILE", "password")
            .env("QUORATE_LOG", "warn,quorate=info");
        command
    }

    /// Kills the process, if there is one, and starts another. Returns a client once it serves, or else why it has ended.
    pub fn start(&mut self) -> Result<Client, String> {
        self.kill();
        let log = File::create(self.path("log")).expect("a log can be written");
        let mut turn = Some(LAUNCHING.lock().unwrap_or_else(PoisonError::into_inner));
        let spawned = self.server().stdout(Stdio::null()).stderr(log).spawn();
        self.child = Some(spawned.map_err(|e| e.to_string())?);
        eventually("the node serves or ends", PATIENCE, || {
            turn.take_if(|_| TcpStream::connect(self.client).is_ok());
            let ended = self.child.as_mut()?.try_wait().expect("it is our child");
            ended
                .map(|_| Err(self.said()))
                .or_else(|| self.log_in().ok().map(Ok))
        })
    }

    fn log_in(&self) -> io::Result<Client> {
        let mut client = Client::open_for(self.client, PATIENCE)?;
        match client.call(&["AUTH", PASSWORD])? {
            reply if reply.is_ok() => Ok(client),
            reply => Err(io::Error::other(format!("{reply:?}"))),
        }
    }

    pub fn try_status(&self) -> Option<Value> {
        let text = self.log_in().ok()?.call(&["QUORATE", "STATUS"]).ok()?.text()?;
        Some(serde_json::from_str(&text).expect("it is JSON"))
    }

    pub fn status(&self) -> Value {
        self.try_status()
            .unwrap_or_else(|| panic!("the node tells no status:\n{}", self.said()))
    }

    pub fn said(&self) -> String {
        fs::read_to_string(self.path("log")).expect("it was started")
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("it is our child");
            child.wait().expect("it is our child");
        }
    }
}

impl Drop for Lone {
    fn drop(&mut self) {
        self.kill();
    }
}
