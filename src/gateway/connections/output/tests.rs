use tokio::io::DuplexStream;

use super::*;
use crate::connections::clients::Clients;

const SOCKET_BYTES: usize = 1000;

/// An output buffer, the node's end of its socket, and the client's end.
fn client(all: &Arc<Outputs>) -> (Output, Stream, DuplexStream) {
    let client = Clients::default().enter(1, String::new(), String::new());
    let (node, client_side) = tokio::io::duplex(SOCKET_BYTES);
    (
        Output::new(Arc::clone(all), client),
        Stream::Simulated(Box::new(node)),
        client_side,
    )
}

fn outputs() -> Arc<Outputs> {
    Arc::new(Outputs {
        bytes: AtomicUsize::new(0),
        one_max: 100_000,
        all_max: 150_000,
    })
}

#[tokio::test]
async fn large_values_are_sent_in_their_place_without_a_copy_and_not_all_at_once() {
    let all = outputs();
    let (mut output, _, _) = client(&all);
    let (node, mut taker) = tokio::io::duplex(8 * TURN_BYTES);
    let mut stream = Stream::Simulated(Box::new(node));
    let values = [b'b', b'd', b'f'].map(|byte| Bytes::from(vec![byte; TURN_BYTES]));
    for (value, around) in values.iter().zip([b"a", b"c", b"e"]) {
        output.fresh.extend_from_slice(around);
        output.add_value(value);
    }
    let is_shared = |value: &Bytes| {
        let mut pieces = output.waiting.iter();
        pieces.any(|piece| piece.content.bytes().as_ptr() == value.as_ptr())
    };
    assert!(values.iter().all(is_shared));
    output.fresh.resize(FRESH_BYTES_MAX, b'g');
    assert!(output.set_aside() && output.fresh.is_empty());
    assert_eq!(output.unwritten(), 3 * (TURN_BYTES + 1) + FRESH_BYTES_MAX);
    output.write(&mut stream).await.expect("the client is there");
    // The socket had room for everything.
    assert!(output.held() >= 2 * TURN_BYTES && output.unwritten() == 0);
    output.send_all(&mut stream).await.expect("the client is there");
    assert_eq!((output.held(), all.bytes()), (0, 0));
    drop(stream);
    let mut taken = Vec::new();
    taker.read_to_end(&mut taken).await.expect("it reads");
    assert!(taken.is_sorted() && taken.len() == 3 * (TURN_BYTES + 1) + FRESH_BYTES_MAX);
}

async fn reply(output: &mut Output, stream: &mut Stream, byte: u8, count: usize) {
    output.fresh.extend_from_slice(&vec![byte; count]);
    output.write(stream).await.expect("the client is there");
}

#[tokio::test]
async fn replies_wait_in_order_while_requests_are_read() {
    let all = outputs();
    let (mut output, mut stream, mut client) = client(&all);
    for byte in 0..100 {
        // Small replies are collected in pieces, larger ones keep their buffers.
        let count = if byte % 3 == 0 { PIECE_BYTES } else { 10 };
        reply(&mut output, &mut stream, byte, count.min(2000)).await;
    }
    assert!(output.fits() && output.held() > SOCKET_BYTES);
    tokio::io::AsyncWriteExt::write_all(&mut client, b"request")
        .await
        .expect("the node is there");
    let mut buffer = BytesMut::with_capacity(100);
    let read = output.exchange(&mut stream, Some(&mut buffer)).await;
    assert_eq!(
        (read.expect("reads"), &buffer[..]),
        (Exchanged::Read(7), &b"request"[..])
    );
    let taking = tokio::spawn(async move {
        let mut taken = Vec::new();
        client.read_to_end(&mut taken).await.expect("reads");
        taken
    });
    let sent = output.exchange(&mut stream, Some(&mut buffer)).await;
    assert_eq!(sent.expect("sends"), Exchanged::Sent);
    drop(stream);
    let taken = taking.await.expect("no panic");
    assert!(taken.is_sorted() && taken.len() > 34 * 2000);
    assert_eq!((output.held(), all.bytes.load(Ordering::Relaxed)), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_nothing_is_disconnected_only_above_the_limit() {
    let all = outputs();
    let (mut output, mut stream, _client) = client(&all);
    reply(&mut output, &mut stream, 0, 90_000).await;
    let mut buffer = BytesMut::with_capacity(100);
    let waiting = timeout(10 * STALL, output.exchange(&mut stream, Some(&mut buffer)));
    assert!(waiting.await.is_err(), "below the limit it stays connected");
    reply(&mut output, &mut stream, 0, 90_000).await;
    assert!(!output.fits());
    let begun = Instant::now();
    assert!(output.make_room(&mut stream).await.is_err());
    assert!(begun.elapsed() <= STALL + 2 * CHECK_INTERVAL);
    drop(output);
    assert_eq!(all.bytes.load(Ordering::Relaxed), 0, "its memory is freed");
}

#[tokio::test(start_paused = true)]
async fn a_stalled_client_is_disconnected_when_others_need_its_memory() {
    let all = outputs();
    let (mut idle, mut idle_stream, _idle) = client(&all);
    reply(&mut idle, &mut idle_stream, 0, 90_000).await;
    let (mut slow, mut slow_stream, mut taker) = client(&all);
    reply(&mut slow, &mut slow_stream, 0, 90_000).await;
    assert!(!slow.fits(), "over the common limit, though not over its own");
    let mut taken = vec![0; 50_000];
    let (made, read) = tokio::join!(
        timeout(STALL / 2, slow.make_room(&mut slow_stream)),
        taker.read_exact(&mut taken)
    );
    assert!(made.is_err() && read.is_ok());
    assert!(idle.exchange(&mut idle_stream, None).await.is_err());
    drop(idle);
    assert!(slow.make_room(&mut slow_stream).await.is_ok());
}
