//! The store after simulated power failures. Each disk image must open, and contain whole batches
//! up to at least the last acknowledged one. The test opens a sample of the images, and checks the
//! order of all writes.

pub(crate) mod disk;

use super::faults::content;
use super::{DIRECTORY, WAIT_LIMIT, open, parse_report, report_number, stored_number};
use dgate_store::{Batch, MemoryStore, SledStore, Store};
use disk::{Disk, Loss, Operation, Recorder, cut_times};
use std::path::Path;
use std::process::Command;

const SEGMENT_SIZE: usize = 1 << 20;
const BATCHES: u64 = 12;
const BATCHES_PER_SYNC: u64 = 3;

/// Batch `n` stores its number in `last`. Most batches also span segments, and replace earlier
/// values so that segments are reused.
fn batch(n: u64) -> Batch {
    let mut batch = Batch::new();
    batch.put("last", n.to_be_bytes());
    if n == 8 {
        // This many keys take the store's path for large batches.
        for key in 0..4100 {
            batch.put(format!("small/{key}"), vec![1; 100]);
        }
    } else if n % 4 != 1 {
        batch.put(format!("large/{}", n % 2), vec![n as u8; 700_000]);
    }
    batch
}

/// Writes all batches and compacts the store. After each sync, it reports the recording's length.
#[test]
#[ignore = "a child process of `acknowledged_batches_survive_power_failure`"]
fn writer_process() {
    let Some(dir) = std::env::var_os(DIRECTORY) else {
        return;
    };
    let recording = std::env::var("RECORDING").unwrap();
    let store = open(Path::new(&dir));
    for n in 1..=BATCHES {
        store.write(batch(n)).unwrap();
        // Reads make sled split and merge pages.
        content(&store).unwrap();
        if n.is_multiple_of(BATCHES_PER_SYNC) {
            store.sync().unwrap();
            report_number(std::fs::metadata(&recording).unwrap().len());
        }
    }
    store.close().unwrap();
    SledStore::compact(Path::new(&dir), WAIT_LIMIT).unwrap();
}

/// A segment header of sled, in segment numbers.
struct Header {
    /// The segment that this header starts.
    segment: i64,
    /// Recovery ignores gaps before this segment.
    complete: i64,
}

impl Header {
    /// Parses a header: a checksum of 4 bytes, and two inverted 64-bit positions in the log.
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        // Byte 11 is the top byte of the first inverted position, so it is not 0 in a header.
        let header = bytes.get(..20).filter(|header| header[11] != 0)?;
        let [segment, complete] = [4, 12].map(|at| {
            let position = i64::from_le_bytes(header[at..at + 8].try_into().unwrap()) ^ i64::MAX;
            position / SEGMENT_SIZE as i64
        });
        Some(Self { segment, complete })
    }
}

/// Asserts that no segment header declares a segment complete whose own header is still unsynced.
pub(crate) fn assert_headers_follow_syncs(disk: &Disk<'_>) {
    let Some(log) = disk.file("state/db") else {
        return;
    };
    let mut oldest_unsynced = i64::MAX;
    for event in &log.unsynced {
        if let Operation::Write { offset, data } = &event.operation
            && offset.is_multiple_of(SEGMENT_SIZE)
            && let Some(header) = Header::from_bytes(data)
        {
            assert!(
                header.complete <= oldest_unsynced,
                "segment {} precedes a sync",
                header.segment
            );
            oldest_unsynced = oldest_unsynced.min(header.segment);
        }
    }
}

/// Asserts that a disk image has whole batches up to at least `acknowledged`, and accepts writes.
fn assert_complete(image: &Path, acknowledged: u64) {
    let store = open(image);
    let last = stored_number(&store, "last");
    assert!(last >= acknowledged, "{last} of {acknowledged} batches");
    let expected = MemoryStore::new();
    (1..=last).for_each(|n| expected.write(batch(n)).unwrap());
    assert!(content(&store).unwrap() == content(&expected).unwrap());
    store.write(batch(1)).and_then(|()| store.sync()).unwrap();
}

#[test]
fn acknowledged_batches_survive_power_failure() {
    let recorder = Recorder::new();
    let writer = Command::new(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", "--nocapture"])
        .arg("store::power_loss::writer_process")
        .env(DIRECTORY, recorder.folder())
        .envs(recorder.variables())
        .output()
        .unwrap();
    assert!(writer.status.success(), "{writer:?}");
    let stdout = String::from_utf8_lossy(&writer.stdout);
    // The writer reports the time of each acknowledged sync, as an offset in the recording.
    let sync_times: Vec<_> = stdout.lines().filter_map(parse_report).collect();

    let events = recorder.events();
    // The power fails at up to eight syncs, from the start of the recording.
    let cuts = cut_times(&events, 0, 8);
    let mut random = fastrand::Rng::with_seed(1);
    let mut disk = Disk::default();
    // Replay the recording on a simulated disk.
    for event in &events {
        assert_headers_follow_syncs(&disk);
        // The number of syncs that the writer had acknowledged at this point.
        let syncs = sync_times.partition_point(|time| *time <= event.time as u64) as u64;
        if syncs > 0 {
            // Without this file's content, a later startup could not detect lost writes.
            assert!(!disk.file("state/synced").unwrap().durable.is_empty());
        }
        if cuts.contains(&event.time) {
            for loss in [Loss::Everything, Loss::OneWrite, Loss::SomePages] {
                eprintln!("power failure at {}: {loss:?}", event.time);
                let image = disk.after_power_loss(loss, &mut random);
                assert_complete(image.path(), syncs * BATCHES_PER_SYNC);
            }
        }
        disk.apply(event);
    }

    // A power failure after the writer has exited loses nothing.
    assert_complete(
        disk.after_power_loss(Loss::Everything, &mut random).path(),
        BATCHES,
    );
}
