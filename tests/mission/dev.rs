//! `quorate dev`, the README's first command.

use std::fs;
use std::net::Ipv4Addr;

use test_support::admin_port;
use test_support::nodes::{READY, free_base_port};
use test_support::shell::Shell;
use test_support::wait::eventually;
use test_support::wire::{Client, Fate};

#[test]
fn dev_prints_a_console_and_commands_that_work_and_accepts_a_low_limit_of_files() {
    let (mut shell, port) = (Shell::start(), free_base_port());
    let program = test_support::program();
    shell.run("ulimit -n 1024");
    shell.run(&format!(
        "'{}' dev --nodes=1 --base-port={port} >out 2>log &",
        program.display()
    ));
    let read = |name| fs::read_to_string(shell.dir().join(name)).ok();
    let said = eventually("it is ready", READY, || {
        read("out").filter(|said| said.contains("MGET"))
    });
    assert!(said.starts_with(&format!("ready: 127.0.0.1:{port} ")), "{said}");
    assert_eq!(
        said.contains("debug build, which is slow"),
        cfg!(debug_assertions)
    );

    let console = (Ipv4Addr::LOCALHOST, port + 200).into();
    assert!(said.contains(&format!("http://{console}/console")), "{said}");
    assert_eq!(admin_port::get(console, "/console").expect("it answers").0, 200);

    let mut client = Client::open((Ipv4Addr::LOCALHOST, port).into()).expect("it listens");
    let commands = said
        .lines()
        .filter_map(|line| line.split_once(&format!("redis-cli -p {port} ")));
    let fates: Vec<Fate> = commands
        .map(|(_, command)| Fate::of(client.call(&command.split(' ').collect::<Vec<_>>())))
        .collect();
    assert!(matches!(fates[..], [Fate::Done(_), Fate::Done(_)]), "{fates:?}");

    // A busy machine may deserve other warnings, such as one about its slow disk.
    let log = read("log").expect("it has a log");
    assert!(!log.contains("limits.connections"), "{log}");
}
