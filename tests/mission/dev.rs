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

/// Both keep their data in `./quorate-data`, and `dev --fresh` deleted that of a stopped cluster from `quorate init`.
#[test]
fn dev_fresh_deletes_only_what_dev_has_written() {
    let (mut shell, port) = (Shell::start(), free_base_port());
    let program = format!("'{}'", test_support::program().display());
    let dev = format!("{program} dev --nodes=1 --base-port={port} --fresh");
    // Returns the number of its runs on the same data.
    let count_run = |shell: &mut Shell, command: &str| {
        shell.run(&format!("{command} >log 2>&1 &"));
        let open = || Client::open((Ipv4Addr::LOCALHOST, port).into()).ok();
        eventually("it serves", READY, || open()?.call(&["DBSIZE"]).ok()?.number());
        let count = open().and_then(|mut client| client.call(&["INCR", "runs"]).ok()?.number());
        shell.run("kill $! && wait $!");
        count
    };
    assert_eq!([0; 2].map(|_| count_run(&mut shell, &dev)), [Some(1); 2]);

    shell.run(&format!(
        "rm -r quorate-data && {program} init --nodes=1 --base-port={port}"
    ));
    let server = format!("{program} server --config quorate.toml --node 1");
    assert_eq!(count_run(&mut shell, &server), Some(1));
    let (code, said) = shell.try_run(&dev);
    assert!(
        code == 1 && said.contains("may belong to a real cluster"),
        "{said}"
    );
    assert_eq!(count_run(&mut shell, &server), Some(2));
}
