// SPDX-License-Identifier: Apache-2.0
#pragma once

/// PeerAuth: how nodes know each other for members of one cluster: each proves that it has the cluster's key, without
/// showing it, by HMAC-SHA256 (OpenSSL) over what both have said. A proof covers both hellos, and so both nonces, and
/// which side gave it: it is good for this connection and this direction only. It says who a peer is; it does not hide
/// or guard what follows, which is for the network the nodes share, or for TLS (io::TlsNetwork).
///
/// Any thread; pure functions but for reading the key.

#include <string>
#include <vector>

#include "base/error.hpp"
#include "runtime/cluster/transport/peer_frames.hpp"

namespace lockstep::cluster {

using ClusterKey = std::vector<std::byte>;

inline constexpr std::size_t min_cluster_key_bytes = 16;

/// Reads the key: the file's bytes less a newline at their end, at least min_cluster_key_bytes. Refuses a file that
/// others than its owner may read.
[[nodiscard]] Result<ClusterKey> read_cluster_key(const std::string& path);

/// Which side of a connection gives a proof.
enum class PeerSide : std::uint8_t { dialer = 1, acceptor = 2 };

/// The proof that who has said `own` on side `side`, to a peer that has said `other`, has the key.
[[nodiscard]] PeerProof prove(const ClusterKey& key, PeerSide side, const PeerHello& own, const PeerHello& other);
/// Compares in constant time.
[[nodiscard]] bool is_equal(const PeerProof& one, const PeerProof& other);

}  // namespace lockstep::cluster
