//! Servers and clients of different versions talk to each other, so the bytes of messages stay what they are. The
//! golden file has an example of each kind of request, reply and stored command, in which no field is missing.
//!
//! `UPDATE_DOCS=1 cargo test -p fusefs-proto golden` writes it anew. Look at what has changed: a message may get a
//! field, and no field may go, or change its number or type.

use crate::make::Make;
use fusefs_proto::{
    convert::{common, journaled, master, node, ops, stream, txn, write_behind},
    metanode::v1 as pb,
    raft::v1::{Call, Hello, PeerFrame, peer_frame::Body as FrameBody},
};
use fusefs_types::{
    FsError, Ino, PartitionId, VolumeId,
    cluster::{MasterCall, MasterRefusal},
    command::{Body, Command},
    ops::{Envelope, Reply},
    write_behind::JournaledOperation,
};
use prost::Message;
use std::{
    fmt::{Debug, Write},
    fs,
    path::Path,
};

const UPDATE: &str = "UPDATE_DOCS=1 cargo test -p fusefs-proto golden";

/// Alternatives inside of a message that have an example. Only errors, operations and types of files have more.
const CHOICES: usize = 5;

/// The lines of the golden file: what is encoded, and its bytes.
#[derive(Default)]
struct Examples(Vec<String>);

impl Examples {
    /// Adds examples of `count` kinds of a message. Those with the same bytes are there once.
    fn add<T: Debug, M: Message>(
        &mut self,
        what: &str,
        count: usize,
        make: impl Fn(&mut Make, usize) -> T,
        wire: impl Fn(&T) -> M,
    ) {
        for variant in 0..count {
            let mut seen = Vec::new();
            for choice in 0..CHOICES {
                let example = make(&mut Make::full(choice), variant);
                let bytes = wire(&example).encode_to_vec();
                if seen.contains(&bytes) {
                    continue;
                }
                let text = format!("{example:?}");
                let kind = text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
                let mut line = format!("{what} {variant}.{choice} {kind}: ");
                bytes.iter().for_each(|byte| write!(line, "{byte:02x}").unwrap());
                self.0.push(line);
                seen.push(bytes);
            }
        }
    }
}

fn reply<T: Clone>(reply: &T) -> Reply<T> {
    Reply { head: Default::default(), result: Ok(reply.clone()) }
}

fn metanode_examples(all: &mut Examples) {
    let envelope = Envelope::default();
    all.add("envelope", 1, |m, _| m.envelope(), common::envelope);
    all.add("write", Make::WRITES, Make::write, |w| ops::write_request(&envelope, w));
    all.add("answer to a write", Make::WRITE_REPLIES, Make::write_reply, |r| ops::write_response(&reply(r)));
    all.add("read", Make::READS, Make::read, |r| ops::read_request(&envelope, PartitionId(1), r));
    all.add("answer to a read", Make::READ_REPLIES, Make::read_reply, |r| ops::read_response(&reply(r)));
    // The first of these is a refusal.
    all.add("answer with its head", 1, |m, _| m.reply(|m| m.write_reply(3)), ops::write_response);
    all.add("part", Make::PARTS, Make::txn_message, |m| txn::peer_request(&envelope, m));
    all.add("answer to a part", 1, |m, _| m.part_reply(), |r| txn::peer_response(&reply(r)));
    all.add("order", Make::NODE_CALLS, Make::node_call, |c| node::node_request(&envelope, c));
    all.add("answer to an order", Make::NODE_REPLIES, Make::node_reply, |r| node::node_response(&reply(r)));
    all.add("server event", Make::SERVER_EVENTS, Make::server_event, stream::server_event);
    all.add("client event", Make::CLIENT_EVENTS, Make::client_event, stream::client_event);
    all.add("internal command", Make::INTERNALS, Make::internal, txn::internal);
    let command =
        |m: &mut Make, _| Command { stamp: m.hlc(), level: m.u32(), body: Body::Client(m.caller(), m.write(1)) };
    all.add("command", 1, command, txn::command);
    let batch = |m: &mut Make, _| Command { stamp: m.hlc(), level: m.u32(), body: Body::WriteBehind(m.batch()) };
    all.add("command with answered operations", 1, batch, txn::command);
    let opened = [Ino(2)];
    all.add("batch", 1, |m, _| m.batch(), |b| write_behind::request(&envelope, PartitionId(1), b, &opened));
    all.add("answer to a batch", 1, |m, _| m.write_behind_reply(), |a| write_behind::response(&reply(a)));
    let record = |a: &JournaledOperation| pb::JournaledOperation::decode(&journaled::encode(a)[..]).unwrap();
    all.add("answer in a journal", 1, |m, _| m.journaled_operation(), record);
}

fn master_examples(all: &mut Examples) {
    let envelope = Envelope::default();
    all.add("call", Make::MASTER_CALLS, Make::master_call, |c| master::request(&envelope, c, 1));
    all.add("answer to a call", Make::MASTER_REPLIES, Make::master_reply, |r| master::response(&Ok(r.clone())));
    let refusal = |_: &mut Make, _| MasterRefusal {
        error: FsError::NotLeader,
        message: "ask the leader".into(),
        leader: Some("a:1".into()),
        cause: None,
    };
    all.add("refused call", 1, refusal, |r| master::response(&Err(r.clone())));
    all.add("watch", 1, |_, _| VolumeId(1), |v| master::watch_request(&envelope, *v));
    all.add("answer to a watch", 1, |m, _| m.volume_map(), |map| master::watch_response(&Ok(map.clone())));
}

fn raft_examples(all: &mut Examples) {
    let (cluster, node) = (vec![1; 16].into(), vec![2; 16].into());
    let (address, credential) = ("a:1".into(), vec![8].into());
    let hello = FrameBody::Hello(Hello { cluster, node, version: 3, address, credential });
    let call = FrameBody::Call(Call { group: 4, to: 5, payload: vec![6].into() });
    let bodies = [hello, call];
    all.add("frame", bodies.len(), |_, n| PeerFrame { id: 7, body: Some(bodies[n].clone()) }, PeerFrame::clone);
}

#[test]
fn messages_have_the_bytes_of_the_golden_file() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/messages.txt");
    let mut all = Examples::default();
    metanode_examples(&mut all);
    master_examples(&mut all);
    raft_examples(&mut all);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, all.0.join("\n") + "\n").unwrap();
    }
    let golden = fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("{}: {error}; this command writes it: {UPDATE}", path.display()));
    let golden: Vec<&str> = golden.lines().collect();
    let changed: Vec<&&str> = golden.iter().filter(|line| !all.0.iter().any(|now| now == *line)).collect();
    assert!(changed.is_empty(), "other versions have these bytes; if only fields were added: {UPDATE}\n{changed:#?}");
    assert_eq!(golden.len(), all.0.len(), "there are new messages: {UPDATE}");
}

#[test]
fn each_call_to_the_masters_is_in_the_golden_file() {
    let names: std::collections::BTreeSet<_> =
        (0..Make::MASTER_CALLS).map(|variant| Make::full(0).master_call(variant).name()).collect();
    assert_eq!(names, MasterCall::NAMES.iter().copied().collect());
}
