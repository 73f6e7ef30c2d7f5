//! Tests of batched writes, with real sockets.

use super::*;
use crate::wire::write_batching::{MAX_BATCH_SIZE, start, without_batching};
use std::future::poll_fn;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::yield_now;

async fn pair() -> (BatchedStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("listener is bound");
    let client = TcpStream::connect(address).await.expect("connect succeeds");
    let (server, _) = listener.accept().await.expect("accept succeeds");
    (BatchedStream::new(client), server)
}

fn readable_bytes(server: &TcpStream) -> usize {
    let mut buffer = [std::mem::MaybeUninit::uninit(); 64];
    SockRef::from(server).peek(&mut buffer).unwrap_or(0)
}

async fn start_batching() {
    start();
    yield_now().await;
}

#[tokio::test]
async fn small_writes_wait_for_the_tasks_that_are_ready() {
    start_batching().await;
    let (mut client, server) = pair().await;
    client.write_all(b"one").await.expect("write is buffered");
    client.flush().await.expect("flush succeeds");
    assert_eq!(readable_bytes(&server), 0);
    client.write_all(b"two").await.expect("write is buffered");
    yield_now().await;
    assert_eq!(readable_bytes(&server), 6);
}

#[tokio::test]
async fn strict_flush_shutdown_and_full_batch_send_immediately() {
    start_batching().await;
    let (mut client, server) = pair().await;
    client.write_all(b"one").await.expect("write is buffered");
    let flushed = poll_fn(|cx| without_batching(|| Pin::new(&mut client).poll_flush(cx)));
    flushed.await.expect("socket is writable");
    assert_eq!(readable_bytes(&server), 3);
    client.write_all(b"two").await.expect("write is buffered");
    client.shutdown().await.expect("socket is writable");
    assert_eq!(readable_bytes(&server), 6);

    let mut pairs = Vec::new();
    for _ in 0..MAX_BATCH_SIZE {
        pairs.push(pair().await);
    }
    for (client, _) in &mut pairs {
        client.write_all(b"x").await.expect("write is buffered");
    }
    assert!(pairs.iter().all(|(_, server)| readable_bytes(server) == 1));
}

#[tokio::test]
async fn waiting_bytes_are_sent_after_the_stream_and_the_runtime_end() {
    let (mut first, mut second) = std::thread::spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            start_batching().await;
            let (mut client, server) = pair().await;
            client.write_all(b"last").await.expect("write is buffered");
            let (mut dropped, other) = pair().await;
            dropped
                .write_all(b"words")
                .await
                .expect("write is buffered");
            drop(dropped);
            let blocking = |stream: TcpStream| {
                let stream = stream.into_std().expect("socket is registered");
                stream.set_nonblocking(false).expect("socket is open");
                stream
            };
            (blocking(server), blocking(other))
        })
    })
    .join()
    .expect("no panic");
    let mut read = [0; 5];
    std::io::Read::read_exact(&mut first, &mut read[..4]).expect("data was sent");
    assert_eq!(&read[..4], b"last");
    std::io::Read::read_exact(&mut second, &mut read).expect("data was sent");
    assert_eq!(&read, b"words");
}

/// Checks that writes of mixed sizes to a slow receiver are not lost, repeated or reordered.
async fn assert_delivered_in_order(prepare: fn(&mut BatchedStream)) {
    let (mut client, mut server) = pair().await;
    prepare(&mut client);
    SockRef::from(client.as_ref())
        .set_send_buffer_size(8 * 1024)
        .expect("socket is open");
    let sizes = [1, 300, 5_000, 40_000, 7, 16_384, 16_385, 100_000];
    let all: Vec<u8> = (0..30 * sizes.iter().sum::<usize>())
        .map(|at| (at / 97) as u8)
        .collect();
    let sent = all.clone();
    let writer = tokio::spawn(async move {
        let mut rest = &sent[..];
        for size in sizes.into_iter().cycle() {
            let (now, later) = rest.split_at(size.min(rest.len()));
            client.write_all(now).await.expect("write succeeds");
            rest = later;
            if rest.is_empty() {
                break;
            }
        }
        // Without a shutdown, polling for reads must flush the remaining bytes.
        client.read_to_end(&mut Vec::new()).await
    });
    let mut read = vec![0; all.len()];
    server.read_exact(&mut read).await.expect("read succeeds");
    assert!(read == all);
    drop(server);
    writer.await.expect("no panic").expect("clean EOF");
}

#[tokio::test]
async fn keeps_order_in_a_batch() {
    start_batching().await;
    assert_delivered_in_order(|_| {}).await;
    assert_delivered_in_order(coalesce_frames).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_order_without_a_batch() {
    assert_delivered_in_order(|_| {}).await;
    assert_delivered_in_order(coalesce_frames).await;
}

#[tokio::test]
async fn reports_errors_to_the_writer() {
    start_batching().await;
    let (mut client, server) = pair().await;
    SockRef::from(&server)
        .set_linger(Some(std::time::Duration::ZERO))
        .expect("socket is open");
    drop(server);
    let failed = async {
        loop {
            client.write_all(b"x").await?;
            yield_now().await;
        }
    };
    let result: io::Result<()> = failed.await;
    assert!(result.is_err());
}

#[tokio::test]
async fn coalesced_frames_wait_and_survive_a_shutdown_with_a_full_socket() {
    start_batching().await;
    let (mut client, mut server) = pair().await;
    SockRef::from(client.as_ref())
        .set_send_buffer_size(4096)
        .expect("socket is open");
    coalesce_frames(&mut client);
    let frames = [1, 2, 3].map(|byte| vec![byte; MAX_BYTES + 9]);
    for frame in &frames {
        client.write_all(frame).await.expect("write is buffered");
    }
    assert_eq!(readable_bytes(&server), 0);
    let mut read = Vec::new();
    tokio::try_join!(client.shutdown(), server.read_to_end(&mut read)).expect("both are open");
    assert!(read == frames.concat());
}
