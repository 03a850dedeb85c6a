//! HTTP/2 abuse: floods of cheap frames, malformed frames and pings.

use anyhow::{Context, Result, ensure};
use tokio::{io::AsyncWriteExt, net::TcpStream};

use super::{
    others_are_served,
    raw::{self, frame},
};

const RANGE: &str = "/etcdserverpb.KV/Range";

async fn hello(url: &str) -> Result<TcpStream> {
    let mut stream = raw::connect(url).await?;
    stream.write_all(raw::HELLO).await?;
    Ok(stream)
}

/// The stream ids of a client's calls.
fn streams(count: u32) -> impl Iterator<Item = u32> {
    (0..count).map(|call| 2 * call + 1)
}

#[tokio::test]
async fn rapid_resets_close_the_connection() -> Result<()> {
    others_are_served(&[], async |url: String| {
        let mut stream = hello(&url).await?;
        let block = raw::call_of(RANGE);
        let mut ended = false;
        for calls in streams(50_000).collect::<Vec<_>>().chunks(1000) {
            let frames = calls.iter().flat_map(|&id| {
                let begin = frame(raw::HEADERS, raw::END_HEADERS, id, &block);
                [begin, frame(raw::RST_STREAM, 0, id, &[0, 0, 0, 8])].concat()
            });
            ended = !raw::flood(&mut stream, &frames.collect::<Vec<u8>>()).await?;
            if ended {
                break;
            }
        }
        let reported = raw::goaway(&raw::read_to_end(&mut stream).await?);
        ensure!(
            ended || reported.as_ref().is_some_and(|(code, _)| *code == raw::CALM),
            "{reported:?}"
        );
        Ok(())
    })
    .await
}

/// A node finds such a backlog on a busy connection after a stall.
#[tokio::test]
async fn hundreds_of_cancelled_calls_do_not_close_the_connection() -> Result<()> {
    others_are_served(&[], async |url: String| {
        let mut stream = hello(&url).await?;
        let block = raw::call_of(RANGE);
        let abandoned = streams(200).flat_map(|id| {
            let begin = frame(raw::HEADERS, raw::END_HEADERS, id, &block);
            [begin, frame(raw::RST_STREAM, 0, id, &[0, 0, 0, 8])].concat()
        });
        let mut frames: Vec<u8> = abandoned.collect();
        frames.extend(frame(raw::HEADERS, raw::END_HEADERS, 401, &block));
        frames.extend(frame(raw::DATA, raw::END_STREAM, 401, &[0; 5]));
        stream.write_all(&frames).await?;
        ensure!(raw::is_answered(&mut stream).await?, "the call behind them is answered");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn settings_flood_uses_bounded_memory() -> Result<()> {
    others_are_served(&[], async |url: String| {
        let mut stream = hello(&url).await?;
        let settings = frame(raw::SETTINGS, 0, 0, &[0, 3, 0, 0, 0, 100]).repeat(10_000);
        for _ in 0..50 {
            // The acknowledgements are never read, so the node stops reading once its send buffer
            // is full.
            if !raw::flood(&mut stream, &settings).await? {
                break;
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn ping_flood_gets_a_goaway() -> Result<()> {
    others_are_served(&[], async |url: String| {
        let mut stream = hello(&url).await?;
        raw::flood(&mut stream, &frame(raw::PING, 0, 0, &[7; 8]).repeat(100)).await?;
        let (code, text) =
            raw::goaway(&raw::read_to_end(&mut stream).await?).context("a GOAWAY")?;
        assert_eq!((code, text.as_str()), (raw::CALM, "too_many_pings"));
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_client_may_ping_as_often_as_it_was_allowed() -> Result<()> {
    others_are_served(&["--grpc-keepalive-min-time=1ms"], async |url: String| {
        let mut stream = hello(&url).await?;
        // Open a call first, because almost no pings are allowed without one.
        let begin = frame(raw::HEADERS, raw::END_HEADERS, 1, &raw::call_of(RANGE));
        stream.write_all(&begin).await?;
        for _ in 0..20 {
            stream.write_all(&frame(raw::PING, 0, 0, &[7; 8])).await?;
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        // The connection survives: only the call fails, because of its truncated message.
        stream.write_all(&frame(raw::DATA, raw::END_STREAM, 1, &[0, 0, 0])).await?;
        stream.shutdown().await?;
        let reported = raw::read_to_end(&mut stream).await?;
        ensure!(raw::goaway(&reported).is_none_or(|(code, _)| code == 0), "cut off");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn continuation_flood_closes_the_connection() -> Result<()> {
    others_are_served(&[], async |url: String| {
        let mut stream = hello(&url).await?;
        stream.write_all(&frame(raw::HEADERS, 0, 1, &raw::call_of(RANGE))).await?;
        let more = frame(raw::CONTINUATION, 0, 1, &[0, 1, b'a', 1, b'b']).repeat(10_000);
        let mut ended = false;
        for _ in 0..100 {
            ended = !raw::flood(&mut stream, &more).await?;
            if ended {
                break;
            }
        }
        let reported = raw::goaway(&raw::read_to_end(&mut stream).await?);
        ensure!(
            ended || reported.is_some(),
            "the server neither closed the connection nor reported an error"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_header_that_is_huge_is_refused() -> Result<()> {
    others_are_served(&[], async |url: String| {
        let mut stream = hello(&url).await?;
        // A literal of 8 MiB, in frames of 16 KiB.
        let mut block = raw::call_of(RANGE);
        block.extend([0, 1, b'a', 0x7f, 0x81, 0xff, 0xff, 0x03]);
        let mut frames = frame(raw::HEADERS, 0, 1, &block);
        for _ in 0..512 {
            frames.extend(frame(raw::CONTINUATION, 0, 1, &[b'x'; 16 * 1024]));
        }
        let open = raw::flood(&mut stream, &frames).await?;
        let reported = raw::goaway(&raw::read_to_end(&mut stream).await?);
        ensure!(
            !open || reported.is_some(),
            "the server neither closed the connection nor reported an error"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn malformed_frames_close_the_connection() -> Result<()> {
    others_are_served(&[], async |url: String| {
        for bytes in [
            frame(raw::HEADERS, raw::END_HEADERS, 1, &raw::call_of(RANGE))[..12].to_vec(),
            vec![0, 0, 9],
            // 16 MiB announced.
            vec![0xff, 0xff, 0xff, raw::DATA, 0, 0, 0, 0, 1],
            // A zero window increment, and a DATA frame on stream 0.
            frame(8, 0, 0, &[0; 4]),
            frame(raw::DATA, 0, 0, b"x"),
        ] {
            let mut stream = hello(&url).await?;
            stream.write_all(&bytes).await?;
            stream.shutdown().await?;
            raw::read_to_end(&mut stream).await.with_context(|| format!("{bytes:?}"))?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn unread_responses_use_bounded_memory() -> Result<()> {
    others_are_served(&[], async |url: String| {
        let mut stream = hello(&url).await?;
        let block = raw::call_of(RANGE);
        // Requests the whole (small) key space thousands of times.
        let message = [&[0, 0, 0, 0, 6], &[0x0a, 1, 0, 0x12, 1, 0][..]].concat();
        for calls in streams(20_000).collect::<Vec<_>>().chunks(1000) {
            let frames = calls.iter().flat_map(|&id| {
                let begin = frame(raw::HEADERS, raw::END_HEADERS, id, &block);
                [begin, frame(raw::DATA, raw::END_STREAM, id, &message)].concat()
            });
            if !raw::flood(&mut stream, &frames.collect::<Vec<u8>>()).await? {
                break;
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn max_concurrent_streams_is_enforced() -> Result<()> {
    others_are_served(&["--max-concurrent-streams=5"], async |url: String| {
        let mut stream = hello(&url).await?;
        let block = raw::call_of(RANGE);
        for id in streams(6) {
            stream.write_all(&frame(raw::HEADERS, raw::END_HEADERS, id, &block)).await?;
        }
        // The sixth is refused (REFUSED_STREAM); the others wait for their messages.
        stream.shutdown().await?;
        let reported = raw::read_to_end(&mut stream).await?;
        let refused = frame(raw::RST_STREAM, 0, 11, &[0, 0, 0, 7]);
        ensure!(reported.windows(refused.len()).any(|part| part == refused), "{reported:?}");
        Ok(())
    })
    .await
}
