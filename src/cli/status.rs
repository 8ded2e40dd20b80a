//! `quorate status`: asks every node for its status and prints what is wrong, then tables of nodes, groups and shards, then what is under way.

mod facts;
mod others;
mod removed;
mod settings;
mod shards;
mod under_way;

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use quorate::cluster::findings::{NodeVerdict, Verdict, room_in_words, survival, verdict};
use redis_protocol::resp2::types::BytesFrame;
use serde_json::Value;

use super::nodes::{NodeOptions, Nodes};
use super::out::{self, Exit};
use super::reply::cell;
use super::table::Table;

/// Pause before the status is printed again.
const EVERY: Duration = Duration::from_secs(1);
/// Moves a terminal's cursor to the first line, and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";
/// Most rows of a table in a terminal, and most problems beside the worst.
const ROWS_MAX: usize = 8;
const TROUBLES_MAX: usize = 3;
/// Time for a group to elect a leader before it is reported.
const ELECTION: Duration = Duration::from_millis(1500);

/// Options of `quorate status`.
#[derive(Debug, Args)]
pub struct StatusOptions {
    #[command(flatten)]
    nodes: NodeOptions,
    /// More addresses, as for --addr.
    #[arg(hide = true)]
    addresses: Vec<String>,
    /// Print one JSON object per node instead of tables.
    #[arg(long)]
    json: bool,
    /// Print the status every second until Ctrl-C.
    #[arg(long)]
    watch: bool,
    /// Show all groups and shards, even if they don't fit in the terminal.
    #[arg(long)]
    all: bool,
}

/// Prints the status, with `--watch` again and again. Exit code 1 if a finding is worse than a warning, 2 if the config file is wrong.
pub fn run(options: &StatusOptions) -> Exit {
    let named = options.nodes.or(&options.addresses);
    let nodes = named.nodes()?;
    let runtime = crate::cli::runtime()?;
    let is_terminal = std::io::stdout().is_terminal();
    let clear = if options.watch && !options.json && is_terminal {
        CLEAR
    } else {
        ""
    };
    loop {
        // With `--watch`, the cluster may have been replaced or recovered.
        let nodes = nodes.anew();
        let mut answers = runtime.block_on(ask(&nodes));
        if named.is_default() {
            leave_out_absent(&mut answers);
        }
        let mut notes = removed::take(&mut answers, &nodes.ids);
        // Whether a successor that doesn't answer is still a member, only the others know.
        let successors = &nodes.addresses[if nodes.ids.is_empty() {
            nodes.addresses.len()
        } else {
            nodes.ids.len()
        }..];
        answers.retain(|(address, answer)| answer.is_ok() || !successors.contains(address));
        // Programs expect one object for each node that they have named.
        if !options.json {
            notes.extend(runtime.block_on(others::add(&nodes, &mut answers)));
        }
        let verdict = verdict(&facts::gather(&answers, &nodes.addresses, &nodes.ids));
        let text = if options.json {
            objects(&answers)
        } else {
            let rows_max = (is_terminal && !options.all).then_some(ROWS_MAX);
            notes.extend(survives(&answers, &verdict).into_iter().chain(zones(&verdict)));
            notes.extend(verdict.room.iter().flat_map(|room| room_in_words(room)));
            let notes = match notes.join("\n") {
                none if none.is_empty() => none,
                lines => format!("\n{lines}\n"),
            };
            let under_way = runtime.block_on(under_way::ask(&nodes, &answers));
            troubles(&answers, &verdict)
                + &tables(&answers, &verdict, rows_max)
                + &settings::text(&answers)
                + &under_way
                + &notes
        };
        let printed = out::print_more(&format!("{clear}{text}"));
        if answers.iter().all(|(_, answer)| answer.is_err()) {
            let whys = answers.iter().filter_map(|(_, answer)| answer.as_ref().err());
            out::error(format_args!("no usable node. {}", named.advice(whys)));
        }
        match printed {
            Some(true) if options.watch => std::thread::sleep(EVERY),
            Some(false) => return Ok(ExitCode::FAILURE),
            _ if verdict.is_safe() => return Ok(ExitCode::SUCCESS),
            _ => return Ok(ExitCode::FAILURE),
        }
    }
}

/// Asks all nodes, and once more if a group has no leader or a node seems isolated: most elections are over within a second, and so is the
/// renewal of a link.
async fn ask(nodes: &Nodes) -> Vec<(String, Result<Value, String>)> {
    let answers = ask_once(nodes).await;
    let found = verdict(&facts::gather(&answers, &nodes.addresses, &nodes.ids)).findings;
    if leaderless(&answers).is_empty() && found.iter().all(|finding| finding.cause != "isolated") {
        return answers;
    }
    tokio::time::sleep(ELECTION).await;
    ask_once(nodes).await
}

/// Asks all nodes at the same time. They may belong to different clusters, which the table shows.
async fn ask_once(nodes: &Nodes) -> Vec<(String, Result<Value, String>)> {
    let asked = nodes
        .addresses
        .iter()
        .map(|address| async move { (address.clone(), status(&nodes.anew(), address).await) });
    join_all(asked).await
}

/// How many failures the cluster can survive. `None`: no node answers.
fn survives(answers: &Answers, verdict: &Verdict) -> Option<String> {
    let replicas = statuses(answers).filter_map(|status| status["replication"].as_u64());
    Some(survival(replicas.min()?, verdict.survives.unwrap_or(0) as u64))
}

/// Which zones the cluster can do without, if it has several.
fn zones(verdict: &Verdict) -> Option<String> {
    let needed = verdict.zones.iter().filter(|(_, why)| why.is_some());
    let needed: Vec<&str> = needed.map(|(zone, _)| zone.as_str()).collect();
    (verdict.zones.len() > 1 && verdict.survives.is_some()).then(|| match &needed[..] {
        [] => "It can lose any one zone right now.".into(),
        needed => format!("It can't lose zone {} right now.", needed.join(" or ")),
    })
}

/// One JSON object a line for each node that answers.
fn objects(answers: &Answers) -> String {
    let mut text = String::new();
    for (address, answer) in answers {
        match answer {
            Ok(status) => {
                text.push_str(&status.to_string());
                text.push('\n');
            }
            Err(why) => out::error(format_args!("{address}: {why}")),
        }
    }
    text
}

/// What is wrong, the worst first, with what to do about it. Empty if nothing is wrong, or if no node answers, which the table shows.
fn troubles(answers: &Answers, verdict: &Verdict) -> String {
    let problems = &verdict.findings;
    if problems.is_empty() || answers.iter().all(|(_, answer)| answer.is_err()) {
        return String::new();
    }
    let mut lines = Vec::new();
    for problem in problems.iter().take(TROUBLES_MAX + 1) {
        lines.push(format!("{}.", problem.what));
        lines.extend(Some(format!("  {}", problem.look)).filter(|advice| !lines.contains(advice)));
    }
    if problems.len() > TROUBLES_MAX + 1 {
        lines.push(format!("{} more problems.", problems.len() - TROUBLES_MAX - 1));
    }
    lines.join("\n") + "\n\n"
}

async fn status(nodes: &Nodes, address: &str) -> Result<Value, String> {
    match nodes.ask(address, "QUORATE STATUS").await? {
        BytesFrame::BulkString(json) => {
            let status = serde_json::from_slice(&json).map_err(|e| e.to_string())?;
            of_cluster(status, nodes.name.as_deref())
        }
        BytesFrame::Error(why) if is_about_rights(&why) => Err(format!("{why} (see --user)")),
        BytesFrame::Error(why) => Err(format!("not a Quorate node: {why}")),
        _ => Err("not a Quorate node".into()),
    }
}

/// Refuses the status of a node whose cluster has another name.
fn of_cluster(status: Value, name: Option<&str>) -> Result<Value, String> {
    if let Some((found, wanted)) = status["cluster_name"].as_str().zip(name)
        && found != wanted
    {
        return Err(format!(
            "belongs to the cluster {found:?}, but the config file names {wanted:?}"
        ));
    }
    Ok(status)
}

fn is_about_rights(why: &str) -> bool {
    ["NOAUTH", "WRONGPASS", "NOPERM"]
        .iter()
        .any(|code| why.starts_with(code))
}

/// The status that each address returned, or why it didn't.
type Answers = [(String, Result<Value, String>)];

/// The statuses of the nodes that have answered.
fn statuses(answers: &Answers) -> impl Iterator<Item = &Value> + Clone {
    answers.iter().filter_map(|(_, answer)| answer.as_ref().ok())
}

/// Removes the default addresses for which the cluster has no node.
fn leave_out_absent(answers: &mut Vec<(String, Result<Value, String>)>) {
    let there = statuses(answers).next();
    if let Some(nodes) = there.and_then(|status| status["nodes"].as_u64()) {
        answers.truncate(usize::try_from(nodes).unwrap_or(usize::MAX));
    }
}

/// For each group, the ids of its replicas' nodes with the group's status as that node reports it.
fn groups(answers: &Answers) -> BTreeMap<String, Vec<(u64, &Value)>> {
    let mut groups: BTreeMap<String, Vec<(u64, &Value)>> = BTreeMap::new();
    for status in statuses(answers) {
        let node = status["node"].as_u64().unwrap_or(0);
        for group in status["groups"].as_array().into_iter().flatten() {
            let name = group["group"].as_str().unwrap_or("?").to_string();
            groups.entry(name).or_default().push((node, group));
        }
    }
    groups
}

fn leaderless(answers: &Answers) -> Vec<String> {
    let without = |replicas: &[(u64, &Value)]| replicas.iter().all(|(_, group)| group["leader"].is_null());
    groups(answers)
        .into_iter()
        .filter(|(_, replicas)| without(replicas))
        .map(|(name, _)| name)
        .collect()
}

/// A label of a node, except for its unit.
pub fn in_capitals(label: &str) -> String {
    let (words, unit) = label
        .strip_suffix(" s")
        .map_or((label, ""), |words| (words, " s"));
    words.to_uppercase() + unit
}

fn state(node: Option<&NodeVerdict>) -> String {
    let labels = node.iter().flat_map(|node| &node.labels);
    let labels: Vec<String> = labels.map(|label| in_capitals(label)).collect();
    if labels.is_empty() {
        return "ok".into();
    }
    labels.join(", ")
}

/// Bytes in the largest unit that leaves a whole number.
pub fn size(bytes: &Value) -> String {
    let Some(bytes) = bytes.as_u64() else {
        return "-".into();
    };
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let unit = units.iter().find(|(shift, _)| bytes >> shift > 0);
    unit.map_or_else(
        || format!("{bytes} B"),
        |(shift, name)| format!("{} {name}", bytes >> shift),
    )
}

/// Microseconds as milliseconds.
fn latency(micros: &Value) -> String {
    match micros.as_u64() {
        None => "-".into(),
        Some(micros) if micros < 10_000 => format!("{:.1} ms", micros as f64 / 1000.0),
        Some(micros) => format!("{} ms", micros / 1000),
    }
}

/// `rows_max`: for each table of groups and shards, so that all fit on a screen.
fn tables(answers: &Answers, verdict: &Verdict, rows_max: Option<usize>) -> String {
    let nodes = nodes_table(answers, verdict);
    match statuses(answers).next() {
        None => nodes.to_string(),
        Some(status) => {
            let groups = groups_table(answers, rows_max);
            format!("{nodes}\n{groups}\n{}", shards::table(answers, status, rows_max))
        }
    }
}

fn nodes_table(answers: &Answers, verdict: &Verdict) -> Table {
    let header = [
        "node",
        "address",
        "version",
        "connected to",
        "commands/s",
        "p99",
        "memory",
        "disk free",
        "cluster",
        "may stop",
        "state",
    ];
    let mut table = Table::new(&header, &[4, 5, 6, 7]);
    let word = |value: &Value| value.as_str().unwrap_or("?").to_string();
    for (address, answer) in answers {
        let status = match answer {
            Ok(status) => status,
            Err(why) => {
                let unknown = std::iter::repeat_n("-".to_string(), header.len() - 3);
                let cells = ["?".into(), address.clone()].into_iter().chain(unknown);
                table.row(cells.chain([why.clone()]).collect());
                continue;
            }
        };
        let judged = status["node"].as_u64().and_then(|id| verdict.nodes.get(&id));
        let may_stop = match verdict.survives.and(judged) {
            Some(node) if node.why_keep.is_some() => "no",
            Some(_) => "yes",
            None => "?",
        };
        let linked = status["connected"].as_array().into_iter().flatten();
        let linked: Vec<String> = linked.map(ToString::to_string).collect();
        table.row(vec![
            status["node"].to_string(),
            address.clone(),
            word(&status["version"]),
            if linked.is_empty() {
                "none".into()
            } else {
                linked.join(", ")
            },
            cell(&status["traffic"]["commands"]),
            latency(&status["traffic"]["p99_us"]),
            size(&status["memory"]["used"]),
            size(&status["disk"]["free"]),
            // Enough to tell clusters apart.
            word(&status["cluster_id"]).chars().take(8).collect(),
            may_stop.into(),
            state(judged),
        ]);
    }
    table
}

fn groups_table(answers: &Answers, rows_max: Option<usize>) -> Table {
    let header = [
        "group",
        "leader",
        "term",
        "replicas: node role applied/committed/last",
    ];
    let mut table = Table::new(&header, &[1, 2]);
    let mut all: Vec<_> = groups(answers).into_iter().collect();
    let left_out = all.len() - rows_max.unwrap_or(all.len()).min(all.len());
    if left_out > 0 {
        // Those without a leader come first.
        all.sort_by_key(|(_, replicas)| replicas.iter().any(|(_, group)| !group["leader"].is_null()));
        all.truncate(all.len() - left_out);
    }
    for (name, replicas) in all {
        let leader = replicas.iter().find_map(|(_, group)| group["leader"].as_u64());
        let terms = replicas.iter().filter_map(|(_, group)| group["term"].as_u64());
        let each: Vec<String> = replicas
            .iter()
            .map(|(node, group)| {
                let role = group["role"].as_str().unwrap_or("?");
                let asleep = if group["asleep"] == true { " asleep" } else { "" };
                format!(
                    "{node} {role}{asleep} {}/{}/{}",
                    group["applied"], group["committed"], group["last_log"]
                )
            })
            .collect();
        table.row(vec![
            name,
            leader.map_or_else(|| "none".into(), |leader| leader.to_string()),
            terms.max().unwrap_or(0).to_string(),
            each.join(" · "),
        ]);
    }
    if left_out > 0 {
        table.line(format!("{left_out} more groups: see --all"));
    }
    table
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cluster_of_another_name_is_refused() {
        let status = || json!({"cluster_name": "test"});
        assert!(of_cluster(status(), Some("shop")).is_err());
        assert!(of_cluster(status(), Some("test")).is_ok() && of_cluster(status(), None).is_ok());
    }

    #[test]
    fn sizes_are_short() {
        let sizes = [
            json!(0),
            json!(1023),
            json!(3 << 20),
            json!(5_000_000_000_u64),
            json!(null),
        ];
        assert_eq!(
            sizes.map(|bytes| size(&bytes)),
            ["0 B", "1023 B", "3 MiB", "4 GiB", "-"]
        );
    }

    #[test]
    fn a_screen_has_the_groups_without_leaders_and_counts_the_others() {
        let group = |n: u64| json!({"group": format!("shard-{n:02}"), "leader": (n != 9).then_some(1)});
        let groups: Vec<Value> = (0..12).map(group).collect();
        let status: Result<Value, String> = Ok(json!({"node": 1, "groups": groups}));
        let answers = [("a:1".to_string(), status)];
        let all = groups_table(&answers, None).to_string();
        assert!(all.contains("shard-11") && !all.contains("more groups"), "{all}");
        let short = groups_table(&answers, Some(3)).to_string();
        let names: Vec<&str> = short.lines().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(
            names,
            ["group", "shard-09", "shard-00", "shard-01", "9"],
            "{short}"
        );
        let said = troubles(&answers, &verdict(&facts::gather(&answers, &[], &[])));
        assert!(said.starts_with("No leader for shard-09"), "{said}");
    }

    #[test]
    fn each_problem_has_its_advice_unless_another_had_the_same() {
        let unfit = |node: u64| json!({"node": node, "disk": {"refuses": true}, "start_obstacles": [format!("file {node} is gone")]});
        let answers = [1, 2].map(|node| (format!("{node}:1"), Ok(unfit(node))));
        let said = troubles(&answers, &verdict(&facts::gather(&answers, &[], &[])));
        let counts =
            ["Free space", "file 1 is gone", "file 2 is gone"].map(|text| said.matches(text).count());
        assert_eq!(counts, [1; 3], "{said}");
    }

    #[test]
    fn latencies_are_in_milliseconds() {
        let shown = [json!(80), json!(1_640), json!(250_900), json!(null)].map(|micros| latency(&micros));
        assert_eq!(shown, ["0.1 ms", "1.6 ms", "250 ms", "-"]);
    }

    #[test]
    fn default_addresses_beyond_a_small_cluster_are_left_out() {
        let refused = |port: u16| (format!("127.0.0.1:{port}"), Err("connection refused".to_string()));
        let there = ("127.0.0.1:7001".to_string(), Ok(json!({"nodes": 1})));
        let mut answers = vec![there, refused(7002), refused(7003)];
        leave_out_absent(&mut answers);
        assert_eq!(answers.len(), 1);
        let mut answers = vec![refused(7001), refused(7002), refused(7003)];
        leave_out_absent(&mut answers);
        assert_eq!(answers.len(), 3);
    }
}
