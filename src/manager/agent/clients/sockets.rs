//! Reads this host's established TCP connections from `/proc`.

use std::{
    collections::HashSet,
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

const ESTABLISHED: &str = "01";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Socket {
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
    inode: u64,
}

pub(super) fn established() -> io::Result<Vec<Socket>> {
    let v4 = fs::read_to_string("/proc/net/tcp")?;
    let v6 = match fs::read_to_string("/proc/net/tcp6") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read?,
    };
    Ok(v4.lines().chain(v6.lines()).filter_map(parse).collect())
}

/// The sockets of `process`, which is a PID or `self`. Empty if its descriptors are not visible.
pub(super) fn owned_by(process: &str, sockets: &[Socket]) -> Vec<Socket> {
    let inode = |file: fs::DirEntry| -> Option<u64> {
        let target = fs::read_link(file.path()).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    let files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    let inodes: HashSet<u64> = files.filter_map(inode).collect();
    sockets.iter().filter(|it| inodes.contains(&it.inode)).copied().collect()
}

/// Whether a listener on `url` receives the connections to `local`.
pub(super) fn listens(url: &str, local: SocketAddr) -> bool {
    let Some(("http" | "https", authority)) = url.trim().split_once("://") else { return false };
    let Some((host, port)) = authority.trim_end_matches('/').rsplit_once(':') else { return false };
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    port.parse::<u16>() == Ok(local.port())
        && ip.is_none_or(|ip| ip.is_unspecified() || ip == local.ip())
}

fn parse(line: &str) -> Option<Socket> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, remote, ESTABLISHED, _, _, _, _, _, inode, ..] = fields[..] else { return None };
    Some(Socket { local: address(local)?, remote: address(remote)?, inode: inode.parse().ok()? })
}

/// The kernel prints each 32 bits of an address as a number in the host's byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bits = 0_u128;
    for at in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?;
        bits = (bits << 32) | u128::from(u32::from_be(word));
    }
    let ip = if words.len() == 8 {
        IpAddr::V4(Ipv4Addr::from(u32::try_from(bits).ok()?))
    } else {
        Ipv6Addr::from(bits).to_canonical()
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn only_established_connections_are_parsed_with_canonical_addresses() {
        let line = "1: 0200007F:094B 0000000000000000FFFF00000300007F:0010 01 0:0 0:0 0 0 0 77 1";
        let (local, remote) = ("127.0.0.2:2379".parse().unwrap(), "127.0.0.3:16".parse().unwrap());
        assert_eq!(parse(line), Some(Socket { local, remote, inode: 77 }));
        assert_eq!(parse(&line.replace(" 01 ", " 06 ")), None);
        assert_eq!(address("00000000000000000000000001000000:0001"), "[::1]:1".parse().ok());
    }

    #[test]
    fn a_listener_is_matched_by_address_and_port() {
        let local = "127.0.0.2:2379".parse().unwrap();
        for url in ["http://127.0.0.2:2379", "https://[::]:2379", "http://localhost:2379/"] {
            assert!(listens(url, local), "{url}");
        }
        for url in ["http://127.0.0.3:2379", "http://0.0.0.0:2380", "unix://a:2379", ""] {
            assert!(!listens(url, local), "{url}");
        }
    }
}
