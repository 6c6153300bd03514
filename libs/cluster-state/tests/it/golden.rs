//! The state in checkpoints of earlier masters is read.

use fusefs_cluster_state::{ClusterCommand, ClusterState, command::*};
use fusefs_types::{cluster::*, *};

/// Version 2 of the state that [`commands`] lead to, which has a record of each kind.
const VERSION_2: &str = include_str!("../golden/state-2.hex");
const METANODES: [NodeId; 2] = [NodeId(0x21), NodeId(0x24)];

fn metanode(id: NodeId, addr: &str, host: &str, capacity: u64) -> ClusterCommand {
    let (addr, host) = (addr.into(), host.into());
    ClusterCommand::RegisterNode(NodeRecord { id, addr, host, capacity, memory: capacity + 1, feature_level: 1 })
}

fn store() -> StoreRecord {
    StoreRecord {
        id: StoreId(1),
        name: "main".into(),
        kind: StoreKind::S3,
        endpoint: "https://s3".into(),
        region: "eu".into(),
        bucket: "bucket".into(),
        prefix: "a/b".into(),
        path_style: true,
        credential: "keys".into(),
        probe: vec![ProbeCheck { name: "write".into(), ok: true, required: false, detail: "fast".into(), fault: None }],
    }
}

fn volume(name: &str, placement: Vec<Vec<NodeId>>) -> ClusterCommand {
    let spec = VolumeSpec {
        name: name.into(),
        store: "main".into(),
        capacity: 0x31,
        inodes: 0x32,
        partitions: 2,
        replicas: 2,
        labels: vec![("team".into(), "a".into())],
    };
    let (redundancy, hash_key) = ("one host".into(), *b"0123456789abcdef");
    ClusterCommand::CreateVolume(CreateVolume { spec, placement, redundancy, hash_key, at_ns: 0x33 })
}

fn open(session: u128, attach: u64) -> ClusterCommand {
    ClusterCommand::OpenSession(OpenSession {
        volume: "home".into(),
        session: SessionId(session),
        resume: false,
        mount: MountId(session + 1),
        token: Token { attach, incarnation: Incarnation(1) },
        client: "host pid 7".into(),
        read_only: attach > 0,
        at_ns: 0x53,
    })
}

fn attach(session: u128, attach: u64, partition: u64) -> ClusterCommand {
    let token = Token { attach, incarnation: Incarnation(1) };
    ClusterCommand::AttachSession(Attach { session: SessionId(session), partition: PartitionId(partition), token })
}

fn end(session: u128) -> ClusterCommand {
    ClusterCommand::EndSession(EndSession { session: SessionId(session), token: None, leftovers: 0x64, at_ns: 0x65 })
}

fn commands() -> Vec<ClusterCommand> {
    let [one, two] = METANODES;
    let publish = PublishSpec {
        volume: "home".into(),
        part: "sub".into(),
        node: "node-a".into(),
        mode: AccessMode::MultiNodeMultiWriter,
        read_only: false,
    };
    vec![
        ClusterCommand::Init(ClusterId(0x10)),
        metanode(one, "h1:7001", "", 0x22),
        metanode(two, "h2:7001", "rack", 0x25),
        ClusterCommand::ReserveStore,
        ClusterCommand::AddStore(store()),
        volume("home", vec![vec![one, two], vec![two, one]]),
        ClusterCommand::VolumeReady(VolumeId(1)),
        // Its replica is still to be destroyed.
        volume("gone", vec![vec![one]]),
        ClusterCommand::DeleteVolume(DeleteVolume { name: "gone".into(), force: false, at_ns: 0x34 }),
        ClusterCommand::VolumeGone(VolumeId(2)),
        ClusterCommand::GrantRange(PartitionId(2)),
        ClusterCommand::AddMounter(("node-a".into(), 0x41)),
        ClusterCommand::Publish(publish),
        open(0x51, 1),
        attach(0x51, 1, 2),
        // This one is being ended, and the objects of the last one are still to be swept.
        open(0x61, 0),
        attach(0x61, 0, 1),
        end(0x61),
        open(0x71, 0),
        end(0x71),
    ]
}

#[test]
fn masters_read_the_state_of_earlier_checkpoints() {
    let digits: Vec<char> = VERSION_2.chars().filter(char::is_ascii_hexdigit).collect();
    let golden: Vec<u8> =
        digits.chunks(2).map(|byte| u8::from_str_radix(&String::from_iter(byte), 16).unwrap()).collect();
    let mut state = ClusterState::new();
    for command in commands() {
        state.apply(&command).unwrap_or_else(|refused| panic!("{command:?}: {}", refused.message));
    }
    assert_eq!(ClusterState::read_from(&mut &golden[..]).unwrap(), state);
}

#[test]
fn a_new_address_of_a_store_keeps_its_bytes_in_the_log() {
    let logged = b"\x01\x79\x01\0\0\0\x04\0\0\0main\x01\x0a\0\0\0https://s3\x02\0\0\0eu\x06\0\0\0bucket\
        \x03\0\0\0a/b\x01\x04\0\0\0keys\0\0\0\0";
    let command = ClusterCommand::SetStoreAddress(StoreRecord { probe: Vec::new(), ..store() });
    assert_eq!(command.encode(), logged);
    assert_eq!(ClusterCommand::decode(logged), Ok(command));
}
