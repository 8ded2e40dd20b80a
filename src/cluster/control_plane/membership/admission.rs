//! Gives newcomers their place in the cluster map. Runs at the leader of the first coordinator.

use crate::rpc::messages::{Failure, PeerReply};
use crate::rpc::payloads::{Admission, Applicant, NotAdmitted};
use crate::rpc::router::Router;
use quorate_base::{Mutant, NodeId, mutant};
use quorate_machine::map::{ClusterMap, MapChange, Member};
use quorate_machine::{Body, Read, Request, Seen};
use quorate_raft::Group;

/// How often the map may change between a look at it and the newcomer's own change.
const TRIES: usize = 16;

/// No map has this epoch, so [`Read::Map`] with it returns the newest map.
pub(crate) const ANY_EPOCH: u64 = u64::MAX;

/// What to do about a node.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// The map has it, with its addresses.
    Done(NodeId),
    Log(NodeId, Member),
    /// The node has a new data directory, with this nonce.
    Renew(NodeId, u64),
    Refuse(NotAdmitted),
}

/// Puts a node into the map, unless it is there. Safe to repeat. `grows`: see [`entry_of`].
pub(crate) async fn admit(
    router: &Router,
    group: Group,
    applicant: Box<Applicant>,
    grows: bool,
) -> PeerReply {
    take_steps(router, &group, &applicant, grows, step).await
}

/// Gives the id of a member to an empty node at its address. Safe to repeat.
pub(crate) async fn readmit(router: &Router, group: Group, applicant: Box<Applicant>) -> PeerReply {
    take_steps(router, &group, &applicant, false, step_for_emptied).await
}

async fn take_steps(
    router: &Router,
    group: &Group,
    applicant: &Applicant,
    grows: bool,
    step: fn(&ClusterMap, &Applicant, &[NodeId]) -> Step,
) -> PeerReply {
    let refused = |why| PeerReply::Admission(Admission::Refused(why));
    let mut running = router.linked();
    running.push(router.me());
    for _ in 0..TRIES {
        let map = match group.read(Read::Map(ANY_EPOCH)).await {
            Ok(Seen::Map(Some(map))) => map,
            Ok(_) => return refused(NotAdmitted::Later("the cluster has no map yet".into())),
            Err(e) => return PeerReply::Failed(e.into()),
        };
        let change = match step(&map, applicant, &running) {
            Step::Done(id) => return PeerReply::Admission(Admission::Admitted(id, map)),
            Step::Refuse(why) => return refused(why),
            Step::Log(id, member) => match runs_elsewhere(router, id, &member) {
                Some(address) => return refused(NotAdmitted::Address(id, address)),
                None => entry_of(&map, id, member, grows),
            },
            Step::Renew(id, nonce) => MapChange::Emptied(id, nonce),
        };
        // If the change is refused, the next look at the map shows why.
        if let Err(e) = group
            .propose(Request::anonymous(Body::Map(Box::new(change))))
            .await
        {
            return PeerReply::Failed(e.into());
        }
    }
    PeerReply::Failed(Failure::Busy)
}

/// Where a node still runs that seems to have moved. Then the applicant is a copy, and the peers must not be sent to it.
fn runs_elsewhere(router: &Router, id: NodeId, member: &Member) -> Option<String> {
    let address = router
        .running_at(id)
        .filter(|_| !mutant::is(Mutant::CopyAnnounced));
    address.filter(|address| !address.eq_ignore_ascii_case(&member.peer))
}

/// The change that puts a node into the map. If the cluster `grows`, its third node also raises the number of replicas to 3. That
/// happens only then, so an operator's later choice stays.
fn entry_of(map: &ClusterMap, id: NodeId, member: Member, grows: bool) -> MapChange {
    let is_third = !map.nodes.contains_key(&id) && map.staying() == 2;
    let node = MapChange::Node(id, member);
    let has_too_few = grows && map.replication == 1 || map.replication == 2;
    if is_third && has_too_few {
        return MapChange::Planned(map.epoch, vec![node, MapChange::Replicas(3)]);
    }
    node
}

fn step(map: &ClusterMap, applicant: &Applicant, running: &[NodeId]) -> Step {
    let member = &applicant.member;
    let by_nonce = || {
        let mut nodes = map.nodes.iter();
        let same = nodes.find(|(_, node)| member.nonce != 0 && node.nonce == member.nonce);
        same.map(|(id, _)| *id)
    };
    let known = applicant.known.or_else(by_nonce);
    if let Some(id) = known.filter(|id| map.removed.contains(id)) {
        return Step::Refuse(NotAdmitted::Removed(id, map.removed_at.get(&id).copied()));
    }
    // A node that is gone may have left its address to one with other data. But an empty node there is the same one after the loss of its
    // disk. It is told the id, and asks for it with `PeerRequest::Readmit`, by which it confirms that it will refill itself.
    let taken = map.nodes.iter().filter(|(id, node)| {
        let counts = running.contains(id) || known.is_none() && !node.leaves;
        Some(**id) != known && counts && node.peer.eq_ignore_ascii_case(&member.peer)
    });
    let taken = taken.max_by_key(|(id, _)| running.contains(id));
    if let Some((id, node)) = taken {
        return Step::Refuse(NotAdmitted::Address(*id, node.peer.clone()));
    }
    let Some(id) = known else {
        return Step::Log(map.next_node(), member.clone());
    };
    let Some(before) = map.nodes.get(&id) else {
        let why = format!("its data directory belongs to node {id}, which this cluster has never had");
        return Step::Refuse(NotAdmitted::Unusable(why));
    };
    // Otherwise any data directory with this id could take the place of the node.
    if before.nonce != 0 && before.nonce != member.nonce {
        return Step::Refuse(NotAdmitted::Taken(id));
    }
    let now = Member {
        leaves: before.leaves,
        nonce: before.nonce,
        ..member.clone()
    };
    if now == *before {
        Step::Done(id)
    } else {
        Step::Log(id, now)
    }
}

fn step_for_emptied(map: &ClusterMap, applicant: &Applicant, running: &[NodeId]) -> Step {
    let (id, Member { peer, nonce, .. }) = (applicant.known.unwrap_or_default(), &applicant.member);
    let Some(before) = map
        .nodes
        .get(&id)
        .filter(|before| before.peer.eq_ignore_ascii_case(peer))
    else {
        return Step::Refuse(NotAdmitted::Later(format!("node {id} is no longer at {peer}")));
    };
    if running.contains(&id) {
        return Step::Refuse(NotAdmitted::Address(id, peer.clone()));
    }
    // The old directory may turn up at another address. It lacks the votes and entries of the new one, so it must be refused then.
    if ![0, *nonce].contains(&before.nonce) {
        return Step::Renew(id, *nonce);
    }
    Step::Done(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(peer: &str, nonce: u64) -> Member {
        Member {
            peer: peer.into(),
            nonce,
            ..Member::default()
        }
    }

    fn ask(known: Option<NodeId>, peer: &str, nonce: u64) -> Applicant {
        let member = member(peer, nonce);
        Applicant { known, member }
    }

    fn map() -> ClusterMap {
        ClusterMap {
            epoch: 1,
            nodes: [(1, member("a:1", 0)), (2, member("b:1", 0))].into(),
            ..ClusterMap::default()
        }
    }

    #[test]
    fn a_repeated_request_gets_the_same_id_and_changes_addresses() {
        let mut map = map();
        let first = step(&map, &ask(None, "c:1", 7), &[1, 2]);
        assert_eq!(first, Step::Log(3, member("c:1", 7)));
        assert_eq!(map.change(MapChange::Node(3, member("c:1", 7))), Ok(()));
        assert_eq!(step(&map, &ask(None, "c:1", 7), &[1, 2]), Step::Done(3));
        assert_eq!(step(&map, &ask(Some(3), "c:1", 7), &[1, 2, 3]), Step::Done(3));
        let moved = step(&map, &ask(Some(3), "d:1", 7), &[1, 2]);
        assert_eq!(moved, Step::Log(3, member("d:1", 7)));
        let other = step(&map, &ask(None, "d:1", 8), &[1, 2]);
        assert_eq!(other, Step::Log(4, member("d:1", 8)));
    }

    #[test]
    fn only_the_third_node_raises_the_number_of_replicas() {
        let after = |mut map: ClusterMap, id, grows| {
            let change = entry_of(&map, id, member("c:1", 0), grows);
            assert_eq!(map.change(change), Ok(()));
            map
        };
        let two = ClusterMap {
            replication: 1,
            ..map()
        };
        assert_eq!(after(two.clone(), 3, true).replication, 3);
        assert_eq!(after(two.clone(), 2, true).replication, 1);
        assert_eq!(after(after(two, 3, false), 4, true).replication, 1);
    }

    #[test]
    fn only_the_node_that_has_joined_comes_back_by_its_id() {
        let mut map = map();
        assert_eq!(map.change(MapChange::Node(3, member("c:1", 7))), Ok(()));
        for nonce in [0, 8] {
            let taken = step(&map, &ask(Some(3), "d:1", nonce), &[1, 2]);
            assert_eq!(taken, Step::Refuse(NotAdmitted::Taken(3)));
        }
        // Node 1 is one of the config file. It hasn't joined, so its number doesn't matter.
        let first = step(&map, &ask(Some(1), "a:1", 9), &[1, 2]);
        assert_eq!(first, Step::Done(1));
    }

    #[test]
    fn an_empty_node_gets_the_id_at_its_address_and_the_old_directory_loses_it() {
        let mut map = map();
        assert_eq!(map.change(MapChange::Node(3, member("c:1", 7))), Ok(()));
        let (told, empty) = (
            Step::Refuse(NotAdmitted::Address(3, "c:1".into())),
            ask(Some(3), "c:1", 8),
        );
        assert_eq!(step(&map, &ask(None, "c:1", 8), &[1, 2]), told);
        assert_eq!(step_for_emptied(&map, &empty, &[1, 2, 3]), told);
        assert_eq!(step_for_emptied(&map, &empty, &[1, 2]), Step::Renew(3, 8));
        assert_eq!(map.change(MapChange::Emptied(3, 8)), Ok(()));
        assert_eq!(step_for_emptied(&map, &empty, &[1, 2]), Step::Done(3));
        assert_eq!(
            step(&map, &ask(Some(3), "d:1", 7), &[1, 2]),
            Step::Refuse(NotAdmitted::Taken(3))
        );
    }

    #[test]
    fn removed_nodes_and_copied_addresses_are_refused() {
        let mut map = map();
        let copied = step(&map, &ask(None, "B:1", 7), &[1, 2]);
        assert_eq!(copied, Step::Refuse(NotAdmitted::Address(2, "b:1".into())));
        assert_eq!(map.change(MapChange::Leaves(2, true)), Ok(()));
        let replaced = step(&map, &ask(None, "b:1", 7), &[1]);
        assert_eq!(replaced, Step::Log(3, member("b:1", 7)));
        assert_eq!(map.change(MapChange::Remove(2)), Ok(()));
        map.date_removals(70);
        let back = step(&map, &ask(Some(2), "b:1", 0), &[1]);
        assert_eq!(back, Step::Refuse(NotAdmitted::Removed(2, Some(70))));
        let unknown = step(&map, &ask(Some(9), "c:1", 0), &[1]);
        assert!(matches!(unknown, Step::Refuse(NotAdmitted::Unusable(_))));
    }
}
