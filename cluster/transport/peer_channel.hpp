// SPDX-License-Identifier: Apache-2.0
#pragma once

/// PeerChannel is the protocol state machine of one peer connection. It has no socket or clock. The handshake:
///
///     dialer                         acceptor
///       │ ───────── hello ─────────▶ │  checks cluster, membership, application and genesis
///       │ ◀──────── hello ────────── │
///       │ ───────── proof ─────────▶ │  checks the key before sending its own proof
///       │ ◀──────── proof ────────── │
///       │ ◀─────── messages ───────▶ │
///
/// The handshake also rejects a voter whose data directory is empty, because that voter has forgotten how it voted. It
/// rejects a different build unless either side enables upgrades.
///
/// Frame and buffer sizes stay small until the peer is authenticated.
///
/// If the programs differ, the dialer sends its manifest (a description of its types) after the proofs, and the
/// acceptor reports the differences.
///
/// After a protocol error, fault() returns the reason and the caller must close the connection. Single-threaded.

#include <cstddef>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/aligned_buffer.hpp"
#include "base/error.hpp"
#include "cluster/consensus/entry.hpp"
#include "cluster/transport/peer_frames.hpp"
#include "lockstep/manifest.hpp"

namespace lockstep::cluster {

using ClusterKey = std::vector<std::byte>;

inline constexpr std::size_t min_cluster_key_bytes = 16;

/// Reads the key and strips one trailing newline. Fails if the key is shorter than min_cluster_key_bytes or the file is
/// readable by anyone but its owner.
[[nodiscard]] Result<ClusterKey> read_cluster_key(const std::string& path);

/// Peer authentication. Each side proves that it has the shared cluster key with an HMAC-SHA256 over its role (dialer
/// or acceptor) and both sides' hello messages, which contain nonces. A proof is thus valid for one connection and
/// direction. Later traffic is neither encrypted nor authenticated: use a trusted network or TLS. Thread-safe.
enum class PeerSide : std::uint8_t { dialer = 1, acceptor = 2 };

/// Computes the HMAC by which `side` proves it has the key. That side sent the hello frame `own` and received `other`.
[[nodiscard]] PeerProof prove(const ClusterKey& key, PeerSide side, const PeerHello& own, const PeerHello& other);
/// Compares in constant time.
[[nodiscard]] bool is_equal(const PeerProof& one, const PeerProof& other);

class PeerChannel {
 public:
  /// The local identity and admission rules. Must outlive the channel.
  struct Self {
    PeerHello hello;  ///< The handshake message to send. Each channel adds its own nonce.
    /// Describes this program's types. Used to report how a peer's program differs. May be null.
    const Manifest* manifest = nullptr;
    ClusterKey key;
    std::vector<consensus::NodeId> members;  ///< Nodes allowed to connect.
    std::vector<consensus::NodeId> voters;   ///< The voting subset of `members`.
    std::vector<consensus::NodeId> removed;  ///< Former members. They may connect only to learn of their removal.
    /// Admit any node with the cluster key. Set while no leader is known, because the local membership may be stale.
    bool accepts_non_members = false;
    std::size_t max_body = 0;
  };

  /// `nonce` must be random and unique per channel. `dialed` is the expected peer, or 0 for an incoming connection.
  PeerChannel(const Self& self, PeerSide side, const std::uint8_t (&nonce)[32], consensus::NodeId dialed);

  /// Consumes at most one frame and returns the number of bytes used. Discards all input after a failure.
  [[nodiscard]] std::size_t take(std::span<const std::byte> bytes);

  struct Frame {
    PeerFrameKind kind{};
    std::span<const std::byte> body;  ///< Aligned to peer_body_alignment; valid until the next take().
  };
  /// Returns the frame completed by the last take(), if any.
  [[nodiscard]] const std::optional<Frame>& frame() const { return frame_; }
  /// Returns true if a part of a frame of this kind has arrived.
  [[nodiscard]] bool is_receiving(PeerFrameKind kind) const { return got_ >= sizeof header_ && header_.kind == kind; }

  /// Returns true once the handshake is complete.
  [[nodiscard]] bool is_open() const { return stage_ == Stage::open; }
  /// Returns the node ID claimed by the peer, or 0 until its first handshake message is accepted.
  [[nodiscard]] consensus::NodeId peer() const { return peer_.node; }
  /// Returns the peer's build ID. Valid once its first handshake message is accepted.
  [[nodiscard]] const BuildId& build() const { return peer_.build; }
  [[nodiscard]] bool is_log_only() const { return peer_.is_log_only != 0; }
  /// Returns true if both nodes run handlers and use the same functions of libm, but get different results.
  [[nodiscard]] bool has_other_libm() const {
    return !is_log_only() && hello_.is_log_only == 0 && peer_.libm.functions == hello_.libm.functions &&
           peer_.libm.results != hello_.libm.results;
  }
  [[nodiscard]] bool has_same_release() const { return peer_.frozen_batch == hello_.frozen_batch; }
  [[nodiscard]] bool lacks_hash_secret() const { return peer_.hash_secret_id == 0; }
  /// Returns the size limit for outgoing frames. A peer of an earlier release may have a lower limit than this node.
  [[nodiscard]] std::size_t max_sent_body() const;
  /// Returns the failure reason, or an empty string.
  [[nodiscard]] const std::string& fault() const { return fault_; }
  /// Returns the output buffer, which the caller drains.
  [[nodiscard]] std::string& output() { return output_; }

 private:
  enum class Stage { hello, proof, manifest, open };

  [[nodiscard]] std::size_t max_body() const;
  [[nodiscard]] bool has_conflicting_program(const PeerHello& peer) const;
  [[nodiscard]] std::size_t take_header(std::span<const std::byte> bytes);
  void finish_frame();
  void take_hello(std::span<const std::byte> body);
  void take_proof(std::span<const std::byte> body);
  void take_manifest(std::span<const std::byte> body);
  void send_proof();
  void fail_with(std::string_view why);

  const Self& self_;
  PeerSide side_;
  consensus::NodeId dialed_;
  PeerHello hello_;  ///< The handshake message sent by this node.
  PeerHello peer_;
  Stage stage_ = Stage::hello;
  PeerFrameHeader header_;
  std::size_t got_ = 0;  ///< Bytes received of the current frame, including its header.
  AlignedBuffer body_;
  std::optional<Frame> frame_;
  std::string output_;
  std::string fault_;
};

}  // namespace lockstep::cluster
