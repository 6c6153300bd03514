//! Addresses of servers as users type them. They are checked before anything is dialled.

use std::net::{Ipv4Addr, Ipv6Addr};

/// Longest name of a machine.
const HOST_BYTES_MAX: usize = 253;

/// `HOST:PORT` of `HOST[:PORT]`. An IPv6 address with a port has brackets.
pub fn complete(text: &str, port: u16) -> Result<String, String> {
    let refused = || format!("`{text}` is no address; give HOST or HOST:PORT, for example 10.0.0.1:{port}");
    if let Ok(ip) = text.parse::<Ipv6Addr>() {
        return Ok(format!("[{ip}]:{port}"));
    }
    let (host, given) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((ip, "")) => (ip, None),
        Some((ip, rest)) => (ip, Some(rest.strip_prefix(':').ok_or_else(refused)?)),
        None => text.split_once(':').map_or((text, None), |(host, given)| (host, Some(given))),
    };
    let named = |c: u8| c.is_ascii_alphanumeric() || b"-._".contains(&c);
    // No name ends like this, so it is an IP address or a mistake.
    let numeric = host.rsplit('.').next().is_some_and(|end| !end.is_empty() && end.bytes().all(|c| c.is_ascii_digit()));
    let fits = match text.starts_with('[') {
        true => host.parse::<Ipv6Addr>().is_ok(),
        false if numeric => host.parse::<Ipv4Addr>().is_ok(),
        false => (1..=HOST_BYTES_MAX).contains(&host.len()) && !host.starts_with('-') && host.bytes().all(named),
    };
    let port = match given {
        Some(digits) if digits.bytes().all(|c| c.is_ascii_digit()) => digits.parse().map_err(|_| refused())?,
        Some(_) => return Err(refused()),
        None => port,
    };
    match (fits, text.starts_with('[')) {
        (false, _) => Err(refused()),
        (true, true) => Ok(format!("[{host}]:{port}")),
        (true, false) => Ok(format!("{host}:{port}")),
    }
}

/// An address that is dialled: there is nothing at port 0.
pub fn dialled(text: &str, port: u16) -> Result<String, String> {
    match complete(text, port) {
        Ok(address) if address.ends_with(":0") => Err(format!("`{text}` has port 0, where no server can be reached")),
        other => other,
    }
}

/// Addresses of masters, one by one. An empty one is left out: it comes from an empty variable or a comma too many.
pub fn master(text: &str) -> Result<String, String> {
    let text = text.trim();
    if text.is_empty() { Ok(String::new()) } else { dialled(text, fusefs_types::limits::MASTER_PORT) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_a_port_or_get_one() {
        for (text, address) in [
            ("localhost", "localhost:7000"),
            ("a.example.com:1", "a.example.com:1"),
            ("fusefs-master-0.fusefs_x:65535", "fusefs-master-0.fusefs_x:65535"),
            ("10.0.0.1", "10.0.0.1:7000"),
            ("a.svc.cluster.local.:1", "a.svc.cluster.local.:1"),
            ("::1", "[::1]:7000"),
            ("[::1]", "[::1]:7000"),
            ("[fd00::3]:7", "[fd00::3]:7"),
            ("127.0.0.1:0", "127.0.0.1:0"),
        ] {
            assert_eq!(complete(text, 7000).as_deref(), Ok(address));
        }
    }

    #[test]
    fn what_is_no_address_is_refused_with_a_sample() {
        let long = "a".repeat(254);
        for bad in [
            "",
            ":1",
            "a:",
            "a:x",
            "a:65536",
            "a:-1",
            "a:+1",
            "a b",
            "-a",
            "http://a:1",
            "7000",
            "10.0.0",
            "10.0.0.256:1",
            "a:1:2",
            "[a]:1",
            "[::1]1",
            "[::1",
            "::1]:1",
            "a/b",
            "ä",
            "a\n",
            &long,
        ] {
            let refused = complete(bad, 7000).unwrap_err();
            assert!(refused.contains("no address; give HOST or HOST:PORT, for example 10.0.0.1:7000"), "{refused}");
        }
        assert!(dialled("a:0", 7000).unwrap_err().contains("port 0"));
        assert_eq!((master(""), master("a")), (Ok(String::new()), Ok("a:7000".into())));
    }
}
