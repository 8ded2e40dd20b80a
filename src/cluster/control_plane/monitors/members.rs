//! Gathers what this node knows of all members, for `findings/`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::findings::{Contact, Member, NodeFacts, Usable};
use crate::health::{Answering, Health, Report};
use crate::rpc::router::Router;
use quorate_base::NodeId;
use quorate_raft::Missing;

pub(crate) fn usable(router: &Router, health: &Health) -> Usable {
    Usable::of(&facts(router, health))
}

/// The peers' last reports, with what this node has heard sooner in other ways.
pub(crate) fn facts(router: &Router, health: &Health) -> NodeFacts {
    let (map, linked, electable) = (router.map().get(), router.linked(), router.electable());
    let mut members = BTreeMap::new();
    for id in map.nodes.keys().copied().chain([router.me()]) {
        let (contact, report) = match id {
            _ if id == router.me() => heard(health, id, true),
            _ if linked.contains(&id) => heard(health, id, electable.contains(&id)),
            _ => (Contact::Silent("no link yet".into()), Arc::default()),
        };
        let zone = map.nodes.get(&id).and_then(|member| member.zone.clone());
        members.insert(
            id,
            Member {
                zone,
                contact,
                report,
            },
        );
    }
    for Missing {
        node, address, why, ..
    } in router.missing()
    {
        if let Some(Member {
            contact: Contact::Silent(text),
            ..
        }) = members.get_mut(&node)
        {
            *text = format!("{why} ({address})");
        }
    }
    for (node, _) in router.full_disks() {
        amend(&mut members, node, |report| report.disk.refuses = true);
    }
    for absence in router.absences() {
        amend(&mut members, absence.node, |report| {
            let all = if absence.halt.is_some() {
                &mut report.halted
            } else {
                &mut report.replaying
            };
            all.extend(Some(absence.to_string()).filter(|text| !all.contains(text)));
        });
    }
    let sick = health.sick(&linked).into_iter().map(Into::into).collect();
    NodeFacts { members, sick }
}

/// What this node or a linked peer has said. `has_data`: by its hello.
fn heard(health: &Health, id: NodeId, has_data: bool) -> (Contact, Arc<Report>) {
    let (answering, report) = health.last_report(id);
    let contact = match answering {
        Answering::Yes => Contact::Answers,
        Answering::Late => Contact::Late,
        Answering::NotYet if has_data => Contact::Returning,
        Answering::NotYet => Contact::Starting("it has no data yet".into()),
        Answering::No => Contact::Unresponsive,
    };
    let refilling = !has_data && contact == Contact::Answers;
    (
        contact,
        report.unwrap_or_else(|| {
            Arc::new(Report {
                refilling,
                ..Report::default()
            })
        }),
    )
}

fn amend(members: &mut BTreeMap<NodeId, Member>, node: NodeId, change: impl FnOnce(&mut Report)) {
    if let Some(member) = members
        .get_mut(&node)
        .filter(|it| !matches!(it.contact, Contact::Silent(_)))
    {
        change(Arc::make_mut(&mut member.report));
    }
}
