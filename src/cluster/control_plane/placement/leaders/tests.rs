use super::*;

const GROUP: GroupId = GroupId::Shard(0);

/// Nodes 1, 2 and so on, in zones a, b and so on, with these round trips to a quorum.
fn replicas(ms: &[u64]) -> Vec<Replica> {
    let replica = |((node, zone), &ms): ((u64, char), &u64)| Replica {
        node,
        zone: Some(zone.into()),
        unfit: None,
        to_quorum: Some(Duration::from_millis(ms)),
    };
    (1..).zip('a'..).zip(ms).map(replica).collect()
}

/// The nodes that lead one after another in a minute, beginning with `first`, and why the last one stays.
fn course(first: u64, replicas: &[Replica], zones: &[&str], gateway: Option<u64>) -> (Vec<u64>, String) {
    let zones: Vec<String> = zones.iter().map(ToString::to_string).collect();
    let writes: Writes = gateway.map(|node| (node, 5000)).into_iter().collect();
    let (mut leaders, mut why, mut now, mut workload) =
        (vec![first], String::new(), Instant::now(), Workload::default());
    for _ in 0..30 {
        workload.see(GROUP, true, now);
        now += Duration::from_secs(2);
        let me = &replicas[leaders[leaders.len() - 1] as usize - 1];
        let choice = Situation {
            group: GROUP,
            me,
            replicas,
            zones: &zones,
        }
        .choose(&mut workload, &writes, now);
        if let Some(&to) = choice.to.first() {
            leaders.push(to);
            workload = Workload::default();
        }
        why = choice.why;
    }
    (leaders, why)
}

#[test]
fn a_far_node_does_not_lead_even_for_its_own_clients() {
    let far_first = replicas(&[30, 1, 1]);
    let why =
        "it is the turn of node 1, but node 1 is 30.0 ms from a quorum, and another replica only 1.0 ms";
    assert_eq!(course(1, &far_first, &[], None), (vec![1, 2], why.into()));
    assert_eq!(course(1, &far_first, &[], Some(1)).0, [1, 2]);
    assert_eq!(course(1, &far_first, &[], Some(3)).0, [1, 3]);
    assert_eq!(
        course(2, &replicas(&[33, 30, 30]), &[], None).0,
        [2, 1],
        "all are far apart"
    );
    assert_eq!(
        course(1, &replicas(&[5, 1, 1]), &[], None).0,
        [1],
        "not far enough to leave"
    );
    assert_eq!(
        course(2, &replicas(&[5, 1, 1]), &[], None).0,
        [2],
        "nor near enough to arrive"
    );
}

#[test]
fn preferred_zones_outweigh_distance_and_writes_but_not_health() {
    let mut all = replicas(&[1, 1, 30]);
    let why = "it is the turn of node 1, but leader-zones prefers zone c to that of node 1";
    assert_eq!(course(1, &all, &["c", "b"], Some(1)), (vec![1, 3], why.into()));
    all[2].unfit = Some(Unfit::Sick);
    assert_eq!(course(3, &all, &["c", "b"], None).0, [3, 2]);
    let (leaders, why) = course(2, &all, &["nowhere"], None);
    assert!(
        leaders == [2, 1] && why.starts_with("no replica is in zone nowhere"),
        "{why}"
    );
}

#[test]
fn an_unfit_leader_takes_any_replica_that_works() {
    let mut all = replicas(&[1, 1, 30]);
    (all[0].unfit, all[1].unfit) = (Some(Unfit::ClockOff), Some(Unfit::Unsteady));
    assert_eq!(course(1, &all, &[], None).0, [1, 3]);
    all[2].unfit = Some(Unfit::Absent);
    let escape = |all: &[Replica]| {
        Situation {
            group: GROUP,
            me: &all[0],
            replicas: all,
            zones: &[],
        }
        .escape()
        .map(|it| it.to)
    };
    assert_eq!(escape(&all), Some(vec![2]));
    all[0].unfit = Some(Unfit::DiskFull);
    assert_eq!(escape(&all), Some(vec![]), "no quorum has space");
}

#[test]
fn leadership_comes_to_rest_whatever_the_situation() {
    let all_ms = [1, 3, 5, 8, 30, 40, 55];
    for ms in all_ms
        .iter()
        .flat_map(|&a| all_ms.iter().flat_map(move |&b| all_ms.map(|c| [a, b, c])))
    {
        for (first, zones, gateway) in [1, 2, 3].into_iter().flat_map(|first| {
            [
                (first, &[][..], None),
                (first, &[], Some(2)),
                (first, &["b"], Some(3)),
                (first, &["x", "c"], None),
            ]
        }) {
            let (leaders, _) = course(first, &replicas(&ms), zones, gateway);
            assert!(leaders.len() <= 3, "{ms:?} {zones:?} {gateway:?}: {leaders:?}");
        }
    }
}
