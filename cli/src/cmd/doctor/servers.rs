//! Masters and metanodes: whether they can be reached from here, beside what the masters know of them.

use super::{
    ASKED_AT_ONCE, each,
    finding::Finding,
    more,
    port::{self, PortReply},
};

/// Check of a master.
pub const MASTER: &str = "master";
/// Check of a metanode.
pub const METANODE: &str = "metanode";
/// Servers that are asked.
const SERVERS_MAX: usize = 2 * ASKED_AT_ONCE;

/// A server.
#[derive(Clone, Debug)]
pub struct KnownServer {
    /// [`MASTER`] or [`METANODE`].
    pub check: &'static str,
    /// Its address.
    pub addr: String,
    /// It leads the masters.
    pub leads: bool,
    /// Whether the masters see it alive; None = they do not say.
    pub lives: Option<bool>,
}

/// Asks each server.
pub async fn look(servers: &[KnownServer]) -> Vec<Finding> {
    let asked = each(servers.iter().take(SERVERS_MAX), |server| async move {
        judge(server, &port::ask(&server.addr, "/healthz").await) // served however busy the server is
    });
    let mut found = asked.await;
    found.extend(more("servers", servers.len(), SERVERS_MAX));
    found
}

fn judge(server: &KnownServer, reply: &Result<PortReply, String>) -> Finding {
    let (check, addr) = (server.check, &server.addr);
    let network = "check the firewall and routes between";
    match (reply, server.lives) {
        (Ok(PortReply { status: 200, .. }), Some(false)) => {
            let remedy = format!("{network} the servers, and check its log");
            Finding::fail(check, addr, "it answers here, but the masters do not hear of it", remedy)
        }
        (Ok(PortReply { status: 200, round_trip, .. }), _) => {
            let leads = if server.leads { "leads; " } else { "" };
            Finding::ok(check, addr, format!("{leads}round trip {round_trip:.1?}"))
        }
        (Ok(reply), _) => {
            Finding::fail(check, addr, format!("{} {}", reply.status, reply.text), "its log says why; restart it")
        }
        (Err(why), Some(true)) => {
            let remedy = format!("{network} this machine and it; until then other servers pass requests on");
            Finding::warn(check, addr, format!("it is up, but cannot be reached from here: {why}"), remedy)
        }
        (Err(why), _) => Finding::fail(check, addr, why, "start it, or correct its address"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::doctor::finding::text;
    use std::time::Duration;

    #[test]
    fn a_server_that_others_reach_is_told_from_a_dead_one() {
        let reply = |status, text: &str| {
            Ok(PortReply { status, date_s: None, text: text.into(), round_trip: Duration::from_millis(2) })
        };
        let refused = || Err("Connection refused".to_owned());
        for (leads, lives, reply, says) in [
            (true, Some(true), reply(200, "ok"), "ok  master a:1  leads; round trip 2.0ms"),
            (false, None, reply(200, "ok"), "ok  master a:1  round trip 2.0ms"),
            (false, Some(false), reply(200, "ok"), "FAIL  master a:1  it answers here, but"),
            (false, Some(true), reply(503, "stuck: x"), "FAIL  master a:1  503 stuck: x"),
            (false, Some(true), refused(), "warn  master a:1  it is up, but cannot be reached from here: Connection"),
            (false, Some(false), refused(), "FAIL  master a:1  Connection refused"),
            (false, None, refused(), "FAIL  master a:1  Connection refused"),
        ] {
            let server = KnownServer { check: MASTER, addr: "a:1".into(), leads, lives };
            let said = text(&[judge(&server, &reply)]);
            assert!(said.starts_with(says), "{said}");
        }
    }
}
