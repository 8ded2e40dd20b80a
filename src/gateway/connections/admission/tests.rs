use std::pin::pin;

use futures::{FutureExt, poll};
use tokio::time::{advance, sleep};

use super::intake::Intake;
use super::*;
use quorate_base::limits::{COMMAND_BYTES_MAX, LARGE_BYTES};

const TIMEOUT: Duration = Duration::from_secs(1);

fn work(commands: usize, bytes: usize, script_ms: u64, turn: Option<u64>) -> Work {
    Work {
        commands,
        bytes,
        scripts: Duration::from_millis(script_ms),
        turn,
    }
}

fn enter(admission: &Admission, work: &Work) -> Result<Option<Pass>, Place> {
    let mut applicant = Applicant {
        replies: Some(0),
        ..Applicant::default()
    };
    admission.enter(work, &mut applicant, Instant::now())
}

/// Enters until a request has to wait.
fn fill(admission: &Admission, work: &Work) -> (Vec<Pass>, Place) {
    let mut passes = Vec::new();
    loop {
        match enter(admission, work) {
            Ok(pass) => passes.push(pass.expect("it needs one")),
            Err(place) => return (passes, place),
        }
    }
}

fn queue(gate: &Arc<Gate>, cost: usize) -> Place {
    gate.enter(cost, false, Instant::now()).err().expect("it waits")
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_work_waits_only_for_its_own() {
    let admission = Admission::new(1);
    let kinds = [
        (work(1, 900 << 10, 0, None), 9),
        (work(3000, 0, 0, None), 2),
        (work(1, 0, 10, None), 10),
        (work(1, 0, 0, Some(1)), 16),
        (work(1, 0, 0, Some(2)), 16),
        (work(1, 0, 0, None), 4096),
    ];
    let filled = kinds.map(|(work, admitted)| {
        let (passes, place) = fill(&admission, &work);
        assert_eq!(passes.len(), admitted, "{work:?}");
        (passes, place)
    });
    assert!(
        matches!(enter(&admission, &Work::default()), Ok(None)),
        "`PING` needs no pass"
    );
    for (mut passes, mut place) in filled {
        assert!(poll!(&mut place).is_pending());
        passes.pop();
        assert!(poll!(&mut place).is_ready());
    }
    ADMITTED_COMMANDS_MAX.assert_reached();
    ADMITTED_BULK_MAX.assert_reached();
    ADMITTED_SCRIPT_MICROS_MAX.assert_reached();
    ADMITTED_TURNS_MAX.assert_reached();
}

#[tokio::test(start_paused = true)]
async fn new_connections_are_expected_to_get_replies_like_other_new_ones() {
    let (admission, read) = (Admission::new(1), work(1, 0, 0, None));
    for _ in 0..50 {
        let large = Ended {
            reply_bytes: 1 << 20,
            ..Ended::default()
        };
        admission.end(
            enter(&admission, &read).ok().flatten(),
            &mut Applicant::default(),
            large,
        );
    }
    let new = || {
        admission
            .enter(&read, &mut Applicant::default(), Instant::now())
            .ok()
    };
    assert_eq!(std::iter::from_fn(new).take(100).collect::<Vec<_>>().len(), 8);
    assert!(enter(&admission, &read).is_ok(), "its own replies were small");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_counts_between_its_round_trips() {
    let (admission, mut applicant) = (Admission::new(1), Applicant::default());
    for (is_in_transaction, used) in [(true, OPEN), (true, OPEN), (false, 0)] {
        let pass = enter(&admission, &work(2, 50 << 10, 0, None)).ok().flatten();
        let ended = Ended {
            is_in_transaction,
            ..Ended::default()
        };
        admission.end(pass, &mut applicant, ended);
        assert_eq!(admission.commands.used(), used);
    }
}

/// `BEGIN` alone needs no pass. The proxy holds all writes behind the `COMMIT` of a closed connection, so that must not queue.
#[tokio::test(start_paused = true)]
async fn a_transaction_queues_for_its_first_reads_and_not_again() {
    let open = Ended {
        is_in_transaction: true,
        ..Ended::default()
    };
    for turn in [None, Some(1)] {
        let (admission, mut applicant) = (Admission::new(1), Applicant::default());
        let read = work(1, 0, 0, turn);
        let (mut others, _) = fill(&admission, &read);
        for _ in 0..2 {
            admission.end(None, &mut applicant, open);
            let first = admission.enter(&read, &mut applicant, Instant::now());
            let place = first.err().expect("it waits");
            others.pop();
            admission.end(Some(place.await), &mut applicant, open);
            let next = enter(&admission, &read).err().expect("it waits");
            let last = admission.enter(&read, &mut applicant, Instant::now());
            drop(next);
            admission.end(
                last.ok().expect("it goes first"),
                &mut applicant,
                Ended::default(),
            );
            others.extend(fill(&admission, &read).0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn hidden_hang_ups_are_found_soon_after_the_timeout_of_other_clients() {
    let gate = Gate::new(&ADMITTED_TURNS_MAX, 1, None);
    let all = ADMITTED_TURNS_MAX.get();
    let mut running = gate.enter(all, false, Instant::now()).ok();
    let quitter = queue(&gate, all);
    advance(TIMEOUT / 20).await;
    quitter.give_up();
    for _ in 0..5 {
        let mut hidden = queue(&gate, all);
        advance(TIMEOUT / 15).await;
        let newest = queue(&gate, all);
        drop(running);
        (&mut hidden).now_or_never().expect("it is next").drop_unused();
        running = newest.now_or_never();
    }
}

#[tokio::test(start_paused = true)]
async fn the_newest_goes_first_only_while_clients_give_up_and_the_oldest_gets_turns() {
    let order = |has_quitter: bool| {
        let (gate, all) = (Gate::new(&ADMITTED_TURNS_MAX, 1, None), ADMITTED_TURNS_MAX.get());
        let first = gate.enter(all, false, Instant::now()).ok();
        let mut places: Vec<_> = (0..19).map(|number| (number, queue(&gate, all))).collect();
        if has_quitter {
            queue(&gate, all).give_up();
        }
        drop(first);
        let next = || {
            let at = places
                .iter_mut()
                .position(|(_, place)| place.now_or_never().is_some())?;
            Some(places.remove(at).0)
        };
        std::iter::from_fn(next).collect::<Vec<_>>()
    };
    assert_eq!(order(false), Vec::from_iter(0..19));
    assert_eq!(
        order(true),
        Vec::from_iter([0].into_iter().chain((4..19).rev()).chain([1, 3, 2]))
    );
}

#[tokio::test(start_paused = true)]
async fn a_long_queue_does_not_run_in_one_pass_of_the_event_loop() {
    let (gate, all) = (Gate::new(&ADMITTED_TURNS_MAX, 1, None), ADMITTED_TURNS_MAX.get());
    let first = gate.enter(all, false, Instant::now()).ok();
    for mut place in (0..20).map(|_| queue(&gate, all)) {
        tokio::spawn(async move { drop(place.wait().await) });
    }
    drop(first);
    tokio::spawn(tokio::task::yield_now()).await.expect("it runs");
    assert!(gate.figures(Instant::now()).waiting > 15);
}

#[tokio::test(start_paused = true)]
async fn the_limit_falls_only_while_clients_give_up() {
    let (admission, small) = (Admission::new(1), work(64, 0, 0, None));
    for (gives_up, admitted) in [(false, 64.0), (true, 32.0)] {
        let (passes, place) = fill(&admission, &small);
        advance(TIMEOUT / 3).await;
        if gives_up {
            place.give_up();
        } else {
            drop(place);
        }
        drop(passes);
        assert!((admission.commands.limit() - admitted * 64.0).abs() < 1.0);
        advance(3 * TIMEOUT).await;
        assert_eq!(fill(&admission, &small).0.len(), 64);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_are_dropped_at_once_do_not_raise_the_limit() {
    let (admission, small) = (Admission::new(1), work(64, 0, 0, None));
    let (passes, place) = fill(&admission, &small);
    advance(TIMEOUT / 3).await;
    place.give_up();
    drop(passes);
    let lowered = admission.commands.limit();
    let (passes, _place) = fill(&admission, &small);
    passes.into_iter().for_each(Pass::drop_unused);
    assert!(admission.commands.limit() <= lowered);
}

#[tokio::test(start_paused = true)]
async fn requests_that_are_stuck_soon_stop_counting() {
    for (has_outage, most) in [(false, TIMEOUT * 11 / 10), (true, TIMEOUT / 10)] {
        let (admission, began) = (Admission::new(1), Instant::now());
        admission.note_outage(has_outage);
        let (stuck, place) = fill(&admission, &work(64, 0, 0, None));
        let pass = place.await;
        assert!(began.elapsed() <= most, "{:?}", began.elapsed());
        drop((stuck, pass));
        assert_eq!(admission.commands.used(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_gets_no_further_large_values() {
    let admission = Admission::new(1);
    let (_slow, mut place) = fill(&admission, &work(1, 900 << 10, 0, None));
    sleep(4 * TIMEOUT).await;
    assert!(poll!(&mut place).is_pending());
}

#[tokio::test(start_paused = true)]
async fn a_place_that_is_dropped_after_its_admission_frees_it() {
    let admission = Admission::new(1);
    let (passes, place) = fill(&admission, &work(3000, 0, 0, None));
    drop((passes, place));
    assert_eq!(admission.batches.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_overload_is_reported_with_its_kind_until_it_is_over() {
    let (admission, script) = (Admission::new(1), work(1, 0, 10, None));
    let running = fill(&admission, &script);
    assert_eq!(admission.overload(), None, "a short queue is none");
    (0..OVERLOADED_DROPS).for_each(|_| fill(&admission, &script).1.give_up());
    let (by, dropped) = (vec!["slow scripts".into()], OVERLOADED_DROPS);
    assert_eq!(
        admission.overload(),
        Some(Overload {
            by,
            waiting: 1,
            dropped
        })
    );
    drop(running);
    advance(3 * TIMEOUT).await;
    assert_eq!(admission.overload(), None);
}

async fn reserved(admission: &Admission, unfinished: usize, expected: usize) -> Intake {
    let mut intake = Intake::default();
    intake.reserve(admission, unfinished, expected).await;
    intake
}

#[tokio::test(start_paused = true)]
async fn commands_wait_for_room() {
    let admission = Admission::new(1);
    let mut first = reserved(&admission, 2 * LARGE_BYTES, usize::MAX).await;
    let mut second = reserved(&admission, COMMAND_BYTES_MAX, COMMAND_BYTES_MAX).await;
    let mut third = pin!(reserved(&admission, 3 * LARGE_BYTES, 3 * LARGE_BYTES));
    second.note_arrival();
    sleep(10 * TIMEOUT).await;
    assert!(
        poll!(&mut third).is_pending(),
        "a command counts until it is answered"
    );
    let smaller = reserved(&admission, LARGE_BYTES, usize::MAX).now_or_never();
    drop(smaller.expect("it has memory of its own"));
    first.note_arrival();
    let _third = third.await;
    assert_eq!(admission.bytes(), COMMAND_BYTES_MAX + 5 * LARGE_BYTES);
    second.release();
    assert_eq!(admission.bytes(), 5 * LARGE_BYTES);
    LARGE_COMMANDS_BYTES_MAX.assert_reached();
}

#[tokio::test(start_paused = true)]
async fn uploads_wait_for_capacity_long_before_memory_runs_out() {
    let (admission, began) = (Admission::new(1), Instant::now());
    let upload = || reserved(&admission, LARGE_BYTES, LARGE_BYTES);
    let mut stuck: Vec<_> = std::iter::from_fn(|| upload().now_or_never()).collect();
    assert_eq!(stuck.len(), 16);
    ADMITTED_UPLOAD_BYTES_MAX.assert_reached();
    while let Ok(intake) = tokio::time::timeout(2 * TIMEOUT, upload()).await {
        stuck.push(intake);
    }
    assert_eq!(admission.bytes(), UPLOADS_BYTES_MAX.get());
    UPLOADS_BYTES_MAX.assert_reached();
    assert!(began.elapsed() < 12 * TIMEOUT, "stuck ones count only as memory");
}

#[tokio::test(start_paused = true)]
async fn a_slow_sender_loses_its_ticket_and_is_disconnected_only_above_a_mebibyte() {
    for (bytes, expected) in [(LARGE_BYTES, Some(0)), (LARGE_BYTES + 1, None)] {
        let admission = Admission::new(1);
        let mut intake = reserved(&admission, bytes, bytes).await;
        let slow = sleep(30 * TIMEOUT).map(|()| admission.bytes());
        assert_eq!(intake.attend(slow).await, expected);
    }
}
