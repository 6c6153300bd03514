use super::{message::HEAD, *};
use crate::{
    Networking, Opening, WireStream,
    stream::{Reading, Writing},
};
use futures::future::{join_all, pending};
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncWriteExt, duplex, split},
    net::TcpListener,
    sync::{Semaphore, oneshot, watch},
    task::JoinHandle,
    time::{Instant, sleep_until, timeout},
};

const LONGEST: usize = 4 << 20;
/// Kinds of requests: the reply has the same bytes, and comes at once or when the test allows it.
const ECHO: u8 = 1;
const WAITS: u8 = 2;
/// A longer request is refused.
const ADMITTED_MAX: usize = 1 << 20;
/// A request of so many bytes is refused as by a server that ends.
const ENDS: usize = ADMITTED_MAX + 7;

/// Replies with the request that it received.
#[derive(Clone)]
struct Echo {
    /// Calls so far.
    begun: watch::Sender<usize>,
    allowed: Arc<Semaphore>,
}

impl Default for Echo {
    fn default() -> Echo {
        Echo { begun: watch::Sender::new(0), allowed: Arc::new(Semaphore::new(0)) }
    }
}

impl CallHandler for Echo {
    type Load = ();

    fn admit(&self, bytes: usize) -> Result<(), CallRefusal> {
        match bytes {
            ENDS => Err(CallRefusal::Ending),
            _ if bytes > ADMITTED_MAX => Err(CallRefusal::Busy),
            _ => Ok(()),
        }
    }

    fn reply(&self, kind: u8, request: Bytes, (): ()) -> PendingReply<()> {
        let echo = self.clone();
        Box::pin(async move {
            echo.begun.send_modify(|n| *n += 1);
            if kind == WAITS {
                echo.allowed.acquire().await.unwrap().forget();
            }
            (Message::reply(request.len(), |out| out.extend_from_slice(&request)), ())
        })
    }
}

fn hello() -> Message {
    Message::new(9, 2, |out| out.extend_from_slice(b"me"))
}

fn request(kind: u8, bytes: &[u8]) -> Message {
    Message::new(kind, bytes.len(), |out| out.extend_from_slice(bytes))
}

/// Both ends of a connection that takes so many bytes at a time.
fn wire(room: usize) -> [(Reading, Writing); 2] {
    let (near, far) = duplex(room);
    [near, far].map(|end| {
        let (from, to) = split(end);
        (Box::new(from) as Reading, Box::new(to) as Writing)
    })
}

async fn serve((mut from, to): (Reading, Writing), echo: Echo, stop: impl Future<Output = ()> + Send) {
    assert_eq!(speech(&mut from).await.unwrap(), Speech::Calls);
    let (responder, handshake) = Responder::between(from, to).await.unwrap();
    assert_eq!(handshake, Handshake { kind: 9, payload: Bytes::from_static(b"me") });
    responder.serve(echo, LONGEST, stop).await;
}

/// A caller and its server.
async fn pair(room: usize, echo: &Echo) -> (Caller, JoinHandle<()>) {
    let [(from, to), far] = wire(room);
    let serving = tokio::spawn(serve(far, echo.clone(), pending()));
    (Caller::between(from, to, hello(), LONGEST).await.unwrap(), serving)
}

/// A caller, and the other end of its connection when the handshake was accepted.
async fn accepted(room: usize) -> (Caller, (Reading, Writing)) {
    let [(from, to), (mut far_from, mut far_to)] = wire(room);
    let accept = async {
        far_from.read_exact(&mut [0; MAGIC.len() + HEAD + 2]).await.unwrap();
        far_to.write_all(&MAGIC).await.unwrap();
        far_to.write_all(&Message::reply(0, |_| ()).numbered(0)).await.unwrap();
    };
    let (caller, ()) = tokio::join!(Caller::between(from, to, hello(), LONGEST), accept);
    (caller.unwrap(), (far_from, far_to))
}

#[test]
fn a_message_has_the_bytes_that_other_versions_expect() {
    assert_eq!(request(3, b"ab").numbered(7), [0, 0, 0, 11, 0, 0, 0, 0, 0, 0, 0, 7, 3, b'a', b'b']);
    let refusals = CallRefusal::ALL.map(CallRefusal::code);
    assert_eq!(refusals, [1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(MAGIC, [0xf5, b'f', b'u', b's', b'e', b'f', b's', b'1']);
}

#[tokio::test]
async fn answers_find_their_calls_however_few_bytes_the_socket_takes() {
    for room in [1, 7, 1 << 16] {
        let (caller, _serving) = pair(room, &Echo::default()).await;
        let caller = &caller;
        let ask = |n: usize| async move {
            let bytes = vec![n as u8; n * 7 % 300];
            caller.call(request(ECHO, &bytes)).await == Ok(bytes.into())
        };
        assert!(join_all((0..200).map(ask)).await.into_iter().all(|right| right), "{room}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn callers_on_several_threads_lose_nothing() {
    let (caller, _serving) = pair(500, &Echo::default()).await;
    let caller = Arc::new(caller);
    let tasks = (0..8usize).map(|task| {
        let caller = caller.clone();
        tokio::spawn(async move {
            for n in 0..500 {
                let bytes = vec![task as u8; (task * 997 + n * 31) % 3000];
                assert_eq!(caller.call(request(ECHO, &bytes)).await, Ok(bytes.into()));
            }
        })
    });
    for task in join_all(tasks).await {
        task.unwrap();
    }
}

#[tokio::test]
async fn long_and_short_payloads_come_whole() {
    let (caller, _serving) = pair(1 << 14, &Echo::default()).await;
    let lengths = [0, 1, 4096, 4097, ADMITTED_MAX];
    let all = lengths.map(|length| {
        let bytes: Vec<u8> = (0..length).map(|n| (n / 251) as u8).collect();
        let call = caller.call(request(ECHO, &bytes));
        async move { call.await == Ok(bytes.into()) }
    });
    assert_eq!(join_all(all).await, [true; 5]);
}

#[tokio::test]
async fn each_call_hears_once_that_the_connection_broke() {
    const CALLS: usize = 50;
    let echo = Echo::default();
    let (caller, serving) = pair(1 << 16, &echo).await;
    let calls = join_all((0..CALLS).map(|_| caller.call(request(WAITS, b"x"))));
    let cut = async {
        echo.begun.subscribe().wait_for(|begun| *begun == CALLS).await.unwrap();
        serving.abort();
    };
    let (replies, ()) = tokio::join!(calls, cut);
    assert_eq!(replies, vec![Err(CallFault::Lost); CALLS]);
    assert_eq!((caller.call(request(ECHO, b"x")).await, caller.is_open()), (Err(CallFault::Unsent), false));
}

#[tokio::test]
async fn a_call_that_is_given_up_harms_no_other() {
    let echo = Echo::default();
    let (caller, _serving) = pair(5, &echo).await;
    for _ in 0..20 {
        let mut call = Box::pin(caller.call(request(WAITS, &[7; 100])));
        assert!(futures::poll!(call.as_mut()).is_pending());
        drop(call); // most of it has not left
        assert_eq!(caller.call(request(ECHO, b"next")).await, Ok(Bytes::from_static(b"next")));
    }
    assert_eq!((caller.under_way(), *echo.begun.borrow()), (0, 40), "the server got all of them");
}

#[tokio::test]
async fn what_a_server_does_not_read_costs_its_callers_a_bounded_amount_of_memory() {
    const CALLS: usize = 20;
    const BYTES: usize = 3 << 20;
    let (caller, (mut from, _to)) = accepted(1 << 16).await;
    let mut calls = pin!(join_all((0..CALLS).map(|_| caller.call(request(ECHO, &vec![1; BYTES])))));
    assert!(futures::poll!(calls.as_mut()).is_pending());
    assert_eq!(caller.under_way(), 5, "16 MiB; the others wait");
    let read = async {
        let mut buffer = vec![0; HEAD + BYTES];
        for _ in 0..CALLS {
            from.read_exact(&mut buffer).await.unwrap();
        }
    };
    tokio::select! {
        _ = calls => panic!("they have no answers"),
        () = read => {}
    }
    assert_eq!(caller.under_way(), CALLS);
}

/// Time runs as soon as all tasks wait.
#[tokio::test(start_paused = true)]
async fn a_caller_that_does_not_fetch_its_answers_is_not_read_any_more() {
    let ([(mut from, mut to), far], echo) = (wire(1 << 10), Echo::default());
    let _serving = tokio::spawn(serve(far, echo.clone(), pending()));
    to.write_all(&MAGIC).await.unwrap();
    to.write_all(&hello().numbered(0)).await.unwrap();
    let mut send = pin!(async {
        for number in 1.. {
            to.write_all(&request(ECHO, &[1; 1000]).numbered(number)).await.unwrap();
        }
    });
    assert!(timeout(Duration::from_secs(1), send.as_mut()).await.is_err());
    let begun = *echo.begun.borrow();
    assert!((1..100).contains(&begun), "{begun}");
    let fetch = async {
        while *echo.begun.borrow() < 1000 {
            assert!(from.read(&mut [0; 4096]).await.unwrap() > 0);
        }
    };
    tokio::select! {
        () = send => panic!("there is no last request"),
        () = fetch => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_server_is_given_up_and_a_slow_one_is_not() {
    let (caller, _far) = accepted(1 << 10).await;
    let begun = Instant::now();
    assert_eq!(caller.call(request(ECHO, b"x")).await, Err(CallFault::Lost));
    let took = begun.elapsed();
    assert!((Duration::from_secs(3)..Duration::from_secs(5)).contains(&took), "{took:?}");

    let echo = Echo::default();
    let (caller, _serving) = pair(1 << 10, &echo).await;
    let allow = async {
        sleep_until(Instant::now() + Duration::from_secs(100)).await;
        echo.allowed.add_permits(1);
    };
    let (reply, ()) = tokio::join!(caller.call(request(WAITS, b"x")), allow);
    assert_eq!(reply, Ok(Bytes::from_static(b"x")));
}

/// The request fits into the buffers of the link, so the caller's socket shows no progress.
#[tokio::test(start_paused = true)]
async fn a_request_that_trickles_in_for_long_keeps_its_connection() {
    let ([(from, to), (mut sent, mut back)], [(mut replies, mut onward), far]) = (wire(LONGEST), wire(LONGEST));
    tokio::spawn(serve(far, Echo::default(), pending()));
    tokio::spawn(async move { tokio::io::copy(&mut replies, &mut back).await });
    tokio::spawn(async move {
        let mut some = [0; 4 << 10];
        while let Ok(n @ 1..) = sent.read(&mut some).await {
            onward.write_all(&some[..n]).await.unwrap();
            sleep_until(Instant::now() + Duration::from_millis(50)).await;
        }
    });
    let (caller, begun) = (Caller::between(from, to, hello(), LONGEST).await.unwrap(), Instant::now());
    let reply = caller.call(request(ECHO, &vec![1; ADMITTED_MAX])).await;
    assert_eq!(reply.map(|bytes| bytes.len()), Ok(ADMITTED_MAX));
    assert!(begun.elapsed() > Duration::from_secs(10));
}

#[tokio::test]
async fn a_server_that_stops_answers_what_it_has_begun() {
    let ([(from, to), far], echo) = (wire(1 << 10), Echo::default());
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = tokio::spawn(serve(far, echo.clone(), async move { drop(stopped.await) }));
    let caller = Caller::between(from, to, hello(), LONGEST).await.unwrap();
    let end = async {
        echo.begun.subscribe().wait_for(|begun| *begun == 1).await.unwrap();
        drop(stop);
        echo.allowed.add_permits(1);
    };
    let (reply, ()) = tokio::join!(caller.call(request(WAITS, b"x")), end);
    assert_eq!(reply, Ok(Bytes::from_static(b"x")));
    serving.await.unwrap();
}

#[tokio::test]
async fn a_refused_request_leaves_the_connection_to_the_others() {
    for room in [7, 1 << 16] {
        let (caller, serving) = pair(room, &Echo::default()).await;
        let (long, short) = (vec![1; ADMITTED_MAX + 1], request(ECHO, b"x"));
        let refused = tokio::join!(caller.call(request(ECHO, &long)), caller.call(short.clone()));
        let x = Bytes::from_static(b"x");
        assert_eq!(refused, (Err(CallFault::Refused(CallRefusal::Busy)), Ok(x)));
        assert_eq!(caller.call(request(ECHO, &vec![1; LONGEST + 1])).await, Err(CallFault::TooLong(LONGEST + 1)));
        let last = caller.call(request(ECHO, &vec![1; ENDS])).await;
        assert_eq!(last, Err(CallFault::Refused(CallRefusal::Ending)));
        serving.await.unwrap();
    }
}

#[tokio::test]
async fn an_impossible_length_ends_the_connection() {
    let long = Message::new(9, 0, |out| out.resize(HEAD + 5000, 0));
    for (first, sends_handshake) in
        [(long.numbered(0), false), ([255; HEAD].to_vec(), false), (hello().numbered(0), true)]
    {
        let [(mut from, mut to), (far_from, far_to)] = wire(1 << 16);
        to.write_all(&first).await.unwrap();
        to.write_all(&[255; HEAD]).await.unwrap();
        let met = Responder::between(far_from, far_to).await;
        assert_eq!(met.is_ok(), sends_handshake);
        if let Ok((responder, _)) = met {
            responder.serve(Echo::default(), LONGEST, pending()).await;
        }
        from.read_to_end(&mut Vec::new()).await.unwrap();
    }
}

#[tokio::test]
async fn what_speaks_otherwise_is_noticed_at_its_first_bytes() {
    for (text, other) in [("GET /", "GET /"), ("\u{16}\u{3}", "\u{16}\u{3}"), ("", "")] {
        assert_eq!(speech(&mut text.as_bytes()).await.unwrap(), Speech::Other(Bytes::from_static(other.as_bytes())));
    }
    for (reply, fault) in [
        (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], OpenFault::OtherSpeech),
        (&b"\0\0\x06\x04"[..], OpenFault::OtherSpeech),
        (&b"\xf5"[..], OpenFault::Broken),
        (&b""[..], OpenFault::Broken),
    ] {
        let [(from, to), (mut far_from, mut far_to)] = wire(1 << 10);
        let refuse = async move {
            far_from.read_exact(&mut [0; 4]).await.unwrap();
            far_to.write_all(reply).await.unwrap();
        };
        let (opened, ()) = tokio::join!(Caller::between(from, to, hello(), LONGEST), refuse);
        assert_eq!(opened.err(), Some(fault));
    }
    let [(from, to), (mut far_from, far_to)] = wire(1 << 10);
    let refuse = async move {
        assert_eq!(speech(&mut far_from).await.unwrap(), Speech::Calls);
        let (responder, _) = Responder::between(far_from, far_to).await.unwrap();
        responder.refuse(CallRefusal::Unauthenticated, "who are you?").await;
    };
    let (opened, ()) = tokio::join!(Caller::between(from, to, hello(), LONGEST), refuse);
    assert_eq!(opened.err(), Some(OpenFault::Refused(CallRefusal::Unauthenticated, "who are you?".into())));
}

#[tokio::test]
async fn calls_travel_in_tls_too() {
    let made = tempfile::tempdir().unwrap();
    crate::init(made.path()).unwrap();
    let networking = Networking::beside(Some(&made.path().join("token")), false);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, server) = (listener.local_addr().unwrap().to_string(), networking.clone());
    tokio::spawn(async move {
        let (tcp, _) = listener.accept().await.unwrap();
        let stream = server.accept(tcp, Opening::Tls).await.unwrap();
        assert!(matches!(stream, WireStream::Tls(_)));
        serve(stream.halves(), Echo::default(), pending()).await;
    });
    let stream = networking.connect(&addr, Duration::from_secs(5)).await.unwrap();
    let caller = &Caller::open(stream, hello(), LONGEST).await.unwrap();
    let ask = |n: usize| async move {
        let bytes = vec![n as u8; n * 300];
        caller.call(request(ECHO, &bytes)).await == Ok(bytes.into())
    };
    assert!(join_all((0..200).map(ask)).await.into_iter().all(|right| right));
}
