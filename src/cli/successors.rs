//! Lets `--config` find a cluster whose first nodes have been replaced. Its config file names them for ever, so `quorate nodes` keeps the
//! addresses of the later ones in a file beside it, from when one of the first leaves.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quorate::cluster::map::client_address;
use quorate::machine::map::Member;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const HEADER: &str = "# The nodes that have joined the cluster. `quorate nodes` writes this file, and commands with --config read it.\n\n";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    pub id: u64,
    pub client: String,
    pub peer: String,
}

#[derive(Default, Serialize, Deserialize)]
struct Written {
    #[serde(default)]
    node: Vec<Successor>,
}

fn file_of(config: &Path) -> PathBuf {
    config.with_added_extension("nodes")
}

/// # Errors
/// Text for the user, if there is such a file and it can't be read.
pub fn read(config: &Path) -> Result<Vec<Successor>, String> {
    let file = file_of(config);
    let text = match fs::read_to_string(&file) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        text => text.map_err(|e| e.to_string()),
    };
    let written = text.and_then(|text| toml::from_str::<Written>(&text).map_err(|e| e.message().to_owned()));
    let wrong = |why| {
        format!(
            "{}: {why}. Correct this list of the cluster's later nodes, or delete it",
            file.display()
        )
    };
    written.map(|written| written.node).map_err(wrong)
}

/// Brings the file up to date with the `rows` of `QUORATE NODES`. `first` are the ids in the config file.
///
/// # Errors
/// Text for the user.
pub fn note(config: &Path, first: &[u64], rows: &Value) -> Result<(), String> {
    let rows = || rows.as_array().into_iter().flatten();
    let stays = |id: &u64| rows().any(|row| row["id"] == *id && row["leaves"] == false);
    let successor = |row: &Value| {
        let id = row["id"].as_u64().filter(|id| !first.contains(id))?;
        let member = Member {
            client: row["client"].as_str()?.into(),
            peer: row["peer"].as_str()?.into(),
            ..Member::default()
        };
        let (client, peer) = (client_address(&member)?, member.peer);
        Some(Successor { id, client, peer })
    };
    let is_needed = !first.iter().all(stays);
    let node: Vec<Successor> = rows().filter(|_| is_needed).filter_map(successor).collect();
    if read(config)? == node {
        return Ok(());
    }
    let (file, addresses) = (
        file_of(config),
        node.iter()
            .map(|it| it.client.as_str())
            .collect::<Vec<_>>()
            .join(","),
    );
    write(&file, &Written { node }).map_err(|e| {
        format!(
            "cannot write {}: {e}. Once the nodes of the config file are gone, use --addr {addresses} instead of --config",
            file.display()
        )
    })
}

/// Another command may read the file at any moment, so it is replaced as a whole.
fn write(file: &Path, written: &Written) -> io::Result<()> {
    if written.node.is_empty() {
        return fs::remove_file(file);
    }
    let file = std::path::absolute(file)?;
    let mut new = tempfile::NamedTempFile::new_in(file.parent().unwrap_or(&file))?;
    write!(
        new,
        "{HEADER}{}",
        toml::to_string(written).map_err(io::Error::other)?
    )?;
    // It has no secret, and others may share the config file.
    new.as_file().set_permissions(fs::Permissions::from_mode(0o644))?;
    new.persist(&file)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn later_nodes_are_kept_only_while_a_first_one_is_missing() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let config = dir.path().join("quorate.toml");
        let later = json!({"id": 4, "leaves": false, "client": "0.0.0.0:7001", "peer": "db4:7101"});
        let clients_after = |rows: Value| {
            note(&config, &[1], &rows).expect("it can be written");
            let found = read(&config).expect("it can be read");
            assert_eq!(file_of(&config).exists(), !found.is_empty());
            found.into_iter().map(|it| it.client).collect::<Vec<_>>()
        };
        assert!(clients_after(json!([{"id": 1, "leaves": false}, later])).is_empty());
        assert_eq!(
            clients_after(json!([{"id": 1, "leaves": true}, later])),
            ["db4:7001"]
        );
        assert_eq!(clients_after(json!([later])), ["db4:7001"]);
        assert!(clients_after(json!([{"id": 1, "leaves": false}])).is_empty());
        fs::write(file_of(&config), "db4").expect("it can be written");
        assert!(read(&config).is_err_and(|why| why.contains("quorate.toml.nodes: ")));
    }
}
