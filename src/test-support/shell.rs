//! A shell in a temporary directory, for tests that type what the manual tells a user to type.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::wait::within;

/// How long one command may take.
const LIMIT: Duration = Duration::from_secs(90);
const OUTPUT: &str = ".output";
/// Follows the output of each command, with its exit code.
const END: &str = "the command has ended with ";

pub struct Shell {
    child: Child,
    dir: TempDir,
    /// How much of the output belongs to earlier commands.
    seen: usize,
}

impl Shell {
    pub fn start() -> Shell {
        let dir = TempDir::new().expect("a temporary directory can be made");
        let output = File::create(dir.path().join(OUTPUT)).expect("a file can be made");
        // The input ends when the test does, however that happens. The shell then kills its own process group, and so all that it started.
        let child = Command::new("sh")
            .args(["-c", "sh; kill -9 0"])
            .process_group(0)
            .current_dir(dir.path())
            .stdin(Stdio::piped())
            .stderr(output.try_clone().expect("a file can be shared"))
            .stdout(output)
            .spawn();
        Shell {
            child: child.expect("sh can be run"),
            dir,
            seen: 0,
        }
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Runs a command, and returns its exit code and its output.
    pub fn try_run(&mut self, command: &str) -> (u8, String) {
        let input = self.child.stdin.as_mut().expect("it is piped");
        writeln!(input, "{command}\necho \"{END}$?\"").expect("the shell runs");
        let unseen = || {
            fs::read_to_string(self.dir().join(OUTPUT))
                .expect("it is text")
                .split_off(self.seen)
        };
        let ended = within(LIMIT, || {
            let output = unseen();
            let (said, rest) = output.split_once(END)?;
            Some((
                rest.split_once('\n')?.0.parse().ok()?,
                said.to_owned(),
                output.len(),
            ))
        });
        let (code, said, length) = ended.unwrap_or_else(|| panic!("`{command}` doesn't end:\n{}", unseen()));
        self.seen += length;
        (code, said)
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn run(&mut self, command: &str) -> String {
        let (code, said) = self.try_run(command);
        assert_eq!(code, 0, "`{command}` has failed:\n{said}");
        said
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // A shell that waits for a command doesn't see the end of its input. Both calls fail if it is gone already.
        let _ = Command::new("sh")
            .args(["-c", &format!("kill -9 -{}", self.child.id())])
            .status();
        let _ = self.child.wait();
    }
}
