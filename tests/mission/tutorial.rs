//! Types the commands of `docs/tutorial.md` into a shell. Only the ports differ, and the programs are those of the running suite.

use std::fs;
use std::os::unix::fs::symlink;

use test_support::nodes::{READY, free_port};
use test_support::shell::Shell;
use test_support::wait::eventually;

const TUTORIAL: &str = include_str!("../../docs/tutorial.md");

/// A shell in a directory that has what the tutorial uses of a clone.
fn shell_in_clone() -> Shell {
    let mut shell = Shell::start();
    shell.run("mkdir target cluster-configs; export TMPDIR=$PWD; unset CARGO_TARGET_DIR");
    let program = test_support::program();
    symlink(
        program.parent().expect("it is in a folder"),
        shell.dir().join("target/debug"),
    )
    .expect("a link can be made");
    let (mut config, mut addresses) = (
        include_str!("../../cluster-configs/three-nodes.toml").to_owned(),
        Vec::new(),
    );
    for port in [7001, 7002, 7003, 7101, 7102, 7103, 7201, 7202, 7203] {
        let address = format!("127.0.0.1:{}", free_port());
        config = config.replace(&format!("127.0.0.1:{port}"), &address);
        addresses.push(address);
    }
    fs::write(shell.dir().join("cluster-configs/three-nodes.toml"), config).expect("a file can be written");
    shell.run(&format!("export QUORATE_ADDR={}", addresses[..3].join(",")));
    shell
}

/// A reader takes a while between two steps. The test instead waits until the bank has made more transfers.
fn wait_for_transfers(shell: &mut Shell) {
    let mut count = || {
        shell
            .run("tail -n 1 bank.log || true")
            .strip_suffix(" transfers\n")?
            .parse::<u64>()
            .ok()
    };
    // The first rise may be from before the last step.
    let mut last = eventually("the bank runs", READY, &mut count);
    for _ in 0..2 {
        last = eventually("the bank makes transfers", READY, || {
            count().filter(|&now| now > last)
        });
    }
}

#[test]
#[ignore = "extended suite"]
fn the_tutorial_keeps_its_total_and_counts_each_transfer_once() {
    let mut commands = TUTORIAL.lines().filter_map(|line| line.strip_prefix("$ "));
    assert_eq!(commands.next(), Some("cargo build --bins --example bank"));
    let (mut shell, mut all) = (shell_in_clone(), String::new());
    for command in commands {
        if command == "tail -n 3 bank.log" {
            wait_for_transfers(&mut shell);
        }
        // A reader may repeat a start, which must not lose track of the process.
        if command.starts_with("start 1;") {
            shell.run(command);
        }
        let (code, said) = shell.try_run(command);
        println!("$ {command}\n{said}");
        let reports_problem = command.starts_with("quorate status") && code == 1 && said.contains("shard-0");
        assert!(code == 0 || reports_problem, "`{command}` has ended with {code}");
        all += &said;
    }
    for promised in ["total: 100000 in", "transfers were acknowledged"] {
        let shown = TUTORIAL.matches(promised).count();
        assert!(shown > 0 && all.matches(promised).count() >= shown, "{promised}");
    }
}
