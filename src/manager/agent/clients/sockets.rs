//! Reads this host's established TCP connections from `/proc`.

use std::{
    collections::HashSet,
    fs, io,
    net::{IpAddr, SocketAddr},
};

use procfs::{ProcError, net::TcpState};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Socket {
    pub(super) local: SocketAddr,
    pub(super) remote: SocketAddr,
    inode: u64,
}

pub(super) fn established() -> io::Result<Vec<Socket>> {
    let v4 = procfs::net::tcp().map_err(io::Error::other)?;
    let v6 = match procfs::net::tcp6() {
        Err(ProcError::NotFound(_)) => Vec::new(),
        read => read.map_err(io::Error::other)?,
    };
    let canonical = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port());
    let open = v4.into_iter().chain(v6).filter(|it| it.state == TcpState::Established);
    Ok(Vec::from_iter(open.map(|it| Socket {
        local: canonical(it.local_address),
        remote: canonical(it.remote_address),
        inode: it.inode,
    })))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_established_connections_are_listed() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = std::net::TcpStream::connect(server).unwrap();
        let own = owned_by("self", &established().unwrap());
        let local = client.local_addr().unwrap();
        assert!(own.iter().any(|it| (it.local, it.remote) == (local, server)), "{own:?}");
        assert!(own.iter().all(|it| it.remote.port() != 0), "{own:?}");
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
