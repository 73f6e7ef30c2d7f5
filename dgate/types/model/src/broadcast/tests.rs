//! Tests of the hub and its queues, without engines.

use super::*;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

fn open(hub: &Arc<Hub>, scope: &str, name: &str) -> (Subscription, Arc<Inbox>) {
    let inbox = Arc::default();
    let topic = Topic::new(scope, name.as_bytes());
    (hub.subscribe(topic, &inbox), inbox)
}

fn received(channel: &Subscription, inbox: &Inbox) -> Vec<String> {
    let mut texts = Vec::new();
    while let Some(event) = inbox.take() {
        match event {
            InboxEvent::Messages(run) => {
                let own = run.iter().filter(|message| message.is_for(channel.id()));
                texts.extend(own.map(|message| String::from_utf8_lossy(&message.data).into()));
            }
            InboxEvent::Overflow => texts.push("overflow".to_owned()),
            InboxEvent::Stop => texts.push("stop".to_owned()),
        }
    }
    texts
}

fn linked_hub() -> (Arc<Hub>, Subscription, Arc<Outbox>) {
    let hub = Arc::<Hub>::default();
    hub.set_link(drop);
    assert!(!hub.is_linked());
    let (channel, _) = open(&hub, "shop", "room");
    let outbox = hub.outbox.get().unwrap().clone();
    (hub, channel, outbox)
}

fn next_batch(outbox: &Outbox) -> Vec<u8> {
    let next = pin!(outbox.next()).poll(&mut Context::from_waker(Waker::noop()));
    let Poll::Ready(Some(posts)) = next else {
        panic!("the outbox is empty");
    };
    outbox.encode(&posts)
}

#[test]
fn a_message_reaches_the_other_channels_that_were_open_in_its_scope() {
    let hub = Arc::default();
    let (sender, senders_inbox) = open(&hub, "shop", "room");
    let (member, inbox) = open(&hub, "shop", "room");
    let strangers = [open(&hub, "blog", "room"), open(&hub, "shop", "hall")];
    sender.post(b"first"[..].into());
    let late = hub.subscribe(Topic::new("shop", b"room"), &inbox);
    drop(member);
    sender.post(b"second"[..].into());
    assert_eq!(received(&late, &inbox), ["second"]);
    assert!(senders_inbox.take().is_none());
    assert!(strangers.iter().all(|(_, inbox)| inbox.take().is_none()));
    drop((sender, late, strangers));
    assert!(hub.rooms.iter().all(|shard| shard.lock().is_empty()));
}

#[test]
fn full_queues_drop_and_count_messages() {
    let (hub, sender, outbox) = linked_hub();
    let (member, inbox) = open(&hub, "shop", "room");
    let large: Arc<[u8]> = vec![0; MAX_MESSAGE_BYTES].into();
    for _ in 0..16 {
        sender.post(large.clone());
    }
    sender.post(b"later"[..].into());
    assert_eq!(received(&member, &inbox), ["overflow", "later"]);
    assert_eq!(hub.dropped(), 16 + 1);
    outbox.discard(2);
    assert_eq!(hub.dropped(), 17 + 16 + 2);
}

#[test]
fn a_batch_arrives_once_and_never_after_a_later_one() {
    let (hub, sender, outbox) = linked_hub();
    let (neighbour, neighbours_inbox) = open(&hub, "shop", "room");
    let batches = ["a", "b", "c"].map(|text| {
        sender.post(text.as_bytes().into());
        next_batch(&outbox)
    });
    let other = Arc::default();
    let (member, inbox) = open(&other, "shop", "room");
    for index in [0, 2, 1, 2] {
        other.receive(&batches[index]).unwrap();
        hub.receive(&batches[index]).unwrap();
    }
    assert_eq!(received(&member, &inbox), ["a", "c"]);
    assert_eq!(received(&neighbour, &neighbours_inbox), ["a", "b", "c"]);
}

#[test]
fn a_damaged_batch_is_rejected_or_harmless() {
    let (_hub, sender, outbox) = linked_hub();
    sender.post(b"message"[..].into());
    let batch = next_batch(&outbox);
    let accepted = (0..=batch.len()).filter(|end| Batch::parse(&batch[..*end]).is_ok());
    assert_eq!(Vec::from_iter(accepted), [17, batch.len()]);
    let mut random = fastrand::Rng::with_seed(179);
    for _ in 0..2000 {
        let mut damaged = batch.clone();
        damaged[random.usize(..batch.len())] = random.u8(..);
        if let Ok(parsed) = Batch::parse(&damaged) {
            let fields = parsed.posts.iter();
            let size: usize = fields
                .map(|(topic, data)| 8 + topic.len() + data.len())
                .sum();
            assert_eq!(17 + size, batch.len());
        }
    }
}
