// SPDX-License-Identifier: Apache-2.0
#pragma once

/// PeerLink: one connection between two nodes, as bytes in and bytes out; it knows neither sockets nor time. First both
/// sides make sure of each other, then frames flow:
///
///     dialer                         acceptor
///       │ ───────── hello ─────────▶ │  of this cluster? a member? the same application and genesis?
///       │ ◀──────── hello ────────── │
///       │ ───────── proof ─────────▶ │  has it the key?  (an unknown peer has got a hello and no more)
///       │ ◀──────── proof ────────── │
///       │ ◀─────── messages ───────▶ │
///
/// A voter that says that it has nothing of the log has forgotten how it voted, and is no peer either. Nor is one that
/// runs another build of the program, unless either side says that builds are being replaced.
///
/// What does not belong there fails the link: fault() says why, and the connection is to be closed. Until a peer is
/// known its frames are small, and so is the memory it is given.
///
/// One thread.

#include <cstddef>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/aligned_buffer.hpp"
#include "consensus/entry.hpp"
#include "runtime/cluster/transport/peer_auth.hpp"
#include "runtime/cluster/transport/peer_frames.hpp"

namespace lockstep::cluster {

class PeerLink {
 public:
  /// Who this node is to its peers; outlives the link.
  struct Self {
    PeerHello hello;  ///< without a nonce
    ClusterKey key;
    std::vector<consensus::NodeId> members;  ///< who may be a peer
    std::vector<consensus::NodeId> voters;   ///< those of them that promise something by a vote
    std::vector<consensus::NodeId> removed;  ///< who is told that it is no member any more, once it has proved itself
    /// Whoever has the key may be one: this node hears no leader, and may have missed who the members are now.
    bool takes_guests = false;
    std::size_t max_body = 0;
  };

  /// `nonce` is random, and another for each link. A dialer knows whom it has dialled; an acceptor passes 0.
  PeerLink(const Self& self, PeerSide side, const std::uint8_t (&nonce)[32], consensus::NodeId dialled);

  /// Takes bytes up to the end of a frame, and says how many; call it again for the rest. Nothing more is taken once
  /// the link has failed.
  [[nodiscard]] std::size_t take(std::span<const std::byte> bytes);

  struct Frame {
    PeerFrameKind kind{};
    std::span<const std::byte> body;  ///< on a multiple of peer_body_alignment; good until the next take()
  };
  /// The message that the last take() completed, if it did.
  [[nodiscard]] const std::optional<Frame>& frame() const { return frame_; }

  /// Both sides are sure of each other; messages may be sent.
  [[nodiscard]] bool is_open() const { return stage_ == Stage::open; }
  /// Who the peer says it is, once its hello was found good; 0 before.
  [[nodiscard]] consensus::NodeId peer() const { return peer_.node; }
  /// What the peer runs, once its hello was found good.
  [[nodiscard]] const BuildId& build() const { return peer_.build; }
  /// Whether the peer comes to no state any more, as its hello said.
  [[nodiscard]] bool is_log_only() const { return peer_.is_log_only != 0; }
  /// Why the link is of no use any more; empty while it is.
  [[nodiscard]] const std::string& fault() const { return fault_; }
  /// What is to be sent; the caller takes it out.
  [[nodiscard]] std::string& output() { return output_; }

 private:
  enum class Stage { hello, proof, open };

  [[nodiscard]] std::size_t max_body() const;
  void finish_frame();
  void take_hello(std::span<const std::byte> body);
  void take_proof(std::span<const std::byte> body);
  void send_proof();
  void fail_with(std::string why);

  const Self& self_;
  PeerSide side_;
  consensus::NodeId dialled_;
  PeerHello hello_;  ///< this side's
  PeerHello peer_;
  Stage stage_ = Stage::hello;
  PeerFrameHeader header_;
  std::size_t got_ = 0;  ///< of the frame under way, header included
  AlignedBuffer body_;
  std::optional<Frame> frame_;
  std::string output_;
  std::string fault_;
};

}  // namespace lockstep::cluster
