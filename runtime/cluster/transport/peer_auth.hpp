// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Peer authentication. Each side proves that it has the shared cluster key with an HMAC-SHA256 over its role (dialer
/// or acceptor) and both sides' hello messages, which contain nonces. A proof is thus valid for one connection and
/// direction. Later traffic is neither encrypted nor authenticated: use a trusted network or TLS. Thread-safe.

#include <string>
#include <vector>

#include "base/error.hpp"
#include "runtime/cluster/transport/peer_frames.hpp"

namespace lockstep::cluster {

using ClusterKey = std::vector<std::byte>;

inline constexpr std::size_t min_cluster_key_bytes = 16;

/// Reads the key and strips one trailing newline. Fails if the key is shorter than min_cluster_key_bytes or the file is
/// readable by anyone but its owner.
[[nodiscard]] Result<ClusterKey> read_cluster_key(const std::string& path);

enum class PeerSide : std::uint8_t { dialer = 1, acceptor = 2 };

/// Computes the HMAC by which `side` proves it has the key. That side sent the hello frame `own` and received `other`.
[[nodiscard]] PeerProof prove(const ClusterKey& key, PeerSide side, const PeerHello& own, const PeerHello& other);
/// Compares in constant time.
[[nodiscard]] bool is_equal(const PeerProof& one, const PeerProof& other);

}  // namespace lockstep::cluster
