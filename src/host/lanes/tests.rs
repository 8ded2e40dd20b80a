use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::*;
use crate::Stream;

fn boxed(stream: impl crate::Duplex + 'static) -> Stream {
    Stream::Boxed(Box::new(stream))
}

fn answering(stream: DuplexStream) -> (mpsc::Receiver<Lane>, tokio::task::JoinHandle<io::Result<()>>) {
    let (accepted, lanes) = mpsc::channel(100);
    let accept = move |lane, _| assert!(accepted.try_send(lane).is_ok());
    (lanes, tokio::spawn(Link::answer(boxed(stream), accept)))
}

/// A link on a socket that takes so many bytes, and the lanes that its other end gets.
fn linked(socket_bytes: usize) -> (Link, mpsc::Receiver<Lane>) {
    let ((here, there), link) = (duplex(socket_bytes), Link::default());
    tokio::spawn(link.dial(boxed(here)));
    (link, answering(there).0)
}

async fn pair(link: &Link, lanes: &mut mpsc::Receiver<Lane>) -> (Lane, Lane) {
    (link.open(Purpose::Client).unwrap(), lanes.recv().await.unwrap())
}

#[tokio::test(start_paused = true)]
async fn each_lane_gets_its_own_bytes_in_order_and_then_the_end() {
    for socket_bytes in [7, 5000, 1 << 20] {
        let (link, mut lanes) = linked(socket_bytes);
        let mut transfers = Vec::new();
        for (at, length) in [0, 1, 100, FRAME_BYTES + 1, 3 * WINDOW_BYTES, 3 * WINDOW_BYTES]
            .into_iter()
            .enumerate()
        {
            let (mut here, mut there) = pair(&link, &mut lanes).await;
            let bytes: Vec<u8> = (0..length.min(2000 * socket_bytes))
                .map(|n| (n % (250 - at)) as u8)
                .collect();
            transfers.push(async move {
                let (mut got, sent) = (Vec::new(), &bytes);
                let writing = async move { here.write_all(sent).await.unwrap() };
                tokio::join!(writing, there.read_to_end(&mut got)).1.unwrap();
                assert!(got == bytes && there.write_all(b"late").await.is_err());
            });
        }
        join_all(transfers).await;
        assert!(link.0.lock().lanes.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lane_that_is_not_read_takes_one_window_and_delays_no_other() {
    let (link, mut lanes) = linked(1000);
    let (unread, mut flooding) = pair(&link, &mut lanes).await;
    tokio::spawn(async move { flooding.write_all(&vec![0; 8 * WINDOW_BYTES]).await });
    sleep(Duration::from_secs(100)).await;
    assert_eq!(unread.inbox.lock().bytes.len(), WINDOW_BYTES);
    let ((mut here, mut there), began) = (pair(&link, &mut lanes).await, Instant::now());
    there.write_u8(7).await.unwrap();
    assert_eq!(
        (here.read_u8().await.unwrap(), began.elapsed()),
        (7, Duration::ZERO)
    );
}

#[tokio::test(start_paused = true)]
async fn a_lane_knows_when_others_have_filled_its_link() {
    let (link, mut lanes) = linked(1000);
    let ((waiting, _its_end), (mut here, mut there)) =
        (pair(&link, &mut lanes).await, pair(&link, &mut lanes).await);
    let mut bytes = vec![0; WINDOW_BYTES];
    for _ in 0..2 {
        let before = waiting.loaded_at();
        sleep(Duration::from_secs(10)).await;
        assert_eq!(waiting.loaded_at(), before, "beats are no load");
        here.write_all(&bytes).await.unwrap();
        there.read_exact(&mut bytes).await.unwrap();
        sleep(Duration::from_millis(1)).await;
        assert!(waiting.loaded_at() > before);
        std::mem::swap(&mut here, &mut there);
    }
}

#[tokio::test]
async fn small_writes_pass_large_ones() {
    let link = Link::default();
    let mut lanes: Vec<Lane> = (0..20).map(|_| link.open(Purpose::Client).unwrap()).collect();
    for lane in &mut lanes[1..] {
        assert!(
            lane.write_all(&vec![0; 2 * WINDOW_BYTES])
                .now_or_never()
                .is_none()
        );
    }
    assert!(lanes[0].write_all(b"small").now_or_never().is_some());
    assert!(link.0.lock().bytes.len() < CROWDED_BYTES + 2 * FRAME_BYTES);
}

struct Counted(DuplexStream, Arc<AtomicUsize>);

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Counted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[tokio::test(start_paused = true)]
async fn tasks_that_are_ready_together_share_a_write() {
    let ((here, there), link, writes) = (duplex(1 << 20), Link::default(), Arc::default());
    tokio::spawn(link.dial(boxed(Counted(here, Arc::clone(&writes)))));
    let (mut lanes, _) = answering(there);
    for _ in 0..50 {
        let mut lane = link.open(Purpose::Client).unwrap();
        tokio::spawn(async move { lane.write_u8(1).await });
    }
    for _ in 0..50 {
        let mut lane = lanes.recv().await.unwrap();
        assert!(lane.has_ended() && lane.read_u8().await.unwrap() == 1);
    }
    assert_eq!(writes.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_silent_or_unused_link_ends() {
    let ((here, _silent), link) = (duplex(1000), Link::default());
    let (mut lane, began) = (link.open(Purpose::Guest).unwrap(), Instant::now());
    assert!(link.dial(boxed(here)).await.is_err() && began.elapsed() <= Duration::from_secs(5));
    assert!(lane.read_u8().await.is_err() && link.open(Purpose::Client).is_none());

    let (link, mut lanes) = linked(1000);
    let used = pair(&link, &mut lanes).await;
    sleep(Duration::from_secs(1000)).await;
    assert!(!used.0.has_ended());
    drop(used);
    assert!(lanes.recv().await.is_none() && link.open(Purpose::Client).is_none());

    let (_stranger, there) = duplex(1000);
    assert!(answering(there).1.await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_breaks_the_protocol_loses_its_link() {
    let data = [(kind::DATA, 1, FRAME_BYTES); WINDOW_BYTES / FRAME_BYTES + 1];
    for (frames, said) in [
        (&data[..], "window"),
        (&[(kind::DATA, 1, FRAME_BYTES + 1)], "too large"),
        (&[(kind::CLOSE, 1, 0), (kind::OPEN, 1, 0)], "may not be opened"),
        (&[(b'*', 1, 0)], "unknown"),
    ] {
        let (mut outbox, (mut here, there)) = (Outbox::default(), duplex(1 << 20));
        for &(kind, id, number) in [(kind::OPEN, 1, 0)].iter().chain(frames) {
            outbox.add(kind, id, number, &vec![0; number]);
        }
        here.write_all(&outbox.bytes).await.unwrap();
        let (_lanes, answered) = answering(there);
        let error = answered.await.unwrap().unwrap_err().to_string();
        assert!(error.contains(said), "{error}");
    }
}
