//! Makes a user in Redis and in Quorate, and compares what it may do.

use std::net::SocketAddr;

use quorate::resp::Protocol;

use crate::acl::both::Both;
use crate::acl::meaning::Meaning;

pub type Request = Vec<String>;

/// Splits a line into the words of a request.
pub fn words(line: &str) -> Request {
    line.split(' ').map(ToOwned::to_owned).collect()
}

pub struct Trial<'a> {
    redis: SocketAddr,
    nodes: Vec<SocketAddr>,
    meaning: &'a Meaning,
    /// A client that may do everything, at the first node.
    admin: Both<'a>,
    users: usize,
}

impl<'a> Trial<'a> {
    pub fn new(redis: SocketAddr, nodes: Vec<SocketAddr>, meaning: &'a Meaning) -> Trial<'a> {
        let admin = Both::open(redis, nodes[0], Protocol::Resp2, meaning);
        Trial {
            redis,
            nodes,
            meaning,
            admin,
            users: 0,
        }
    }

    /// Makes a user by these rules. Asks whether it may send the requests in `asked`, and sends those in `run` as this user.
    ///
    /// # Errors
    /// The first difference.
    pub fn run(&mut self, rules: &[String], asked: &[Request], run: &[Request]) -> Result<(), String> {
        self.users += 1;
        let name = format!("user{}", self.users);
        let tried = self.try_user(&name, rules, asked, run);
        let removed = self.admin.ask(&["ACL", "DELUSER", name.as_str()]);
        tried
            .and(removed)
            .map_err(|why| format!("ACL SETUSER {name} {}:\n{why}", rules.join(" ")))
    }

    fn try_user(
        &mut self,
        name: &str,
        rules: &[String],
        asked: &[Request],
        run: &[Request],
    ) -> Result<(), String> {
        let admin = &mut self.admin;
        admin.ask(&["FLUSHALL"])?;
        admin.ask(&["ACL", "SETUSER", name, "on", ">secret"])?;
        admin.ask(&with(&["ACL", "SETUSER", name], rules))?;
        admin.ask(&["ACL", "GETUSER", name])?;
        admin.ask(&["ACL", "LIST"])?;
        for request in asked {
            admin.ask(&with(&["ACL", "DRYRUN", name], request))?;
        }
        let protocol = if self.users.is_multiple_of(2) {
            Protocol::Resp2
        } else {
            Protocol::Resp3
        };
        let node = self.nodes[self.users % self.nodes.len()];
        let log_in = || {
            let mut user = Both::open(self.redis, node, protocol, self.meaning);
            user.ask(&["AUTH", name, "secret"]).map(|()| user)
        };
        let mut user = log_in()?;
        if user.has_failed {
            // Redis would run the requests as the default user.
            return Ok(());
        }
        for request in run {
            user.ask(request)?;
            // Redis goes on as if these had not been sent, and Quorate refuses what relies on them.
            if user.has_failed && ["MULTI", "SELECT", "WATCH"].contains(&request[0].to_uppercase().as_str()) {
                user = log_in()?;
            }
        }
        Ok(())
    }
}

fn with(begin: &[&str], rest: &[String]) -> Request {
    let begin = begin.iter().map(|word| (*word).to_owned());
    begin.chain(rest.iter().cloned()).collect()
}
