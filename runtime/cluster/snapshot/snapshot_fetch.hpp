// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SnapshotFetch: how a member that is too far behind gets the snapshot that a leader offers: piece by piece, so many
/// at a time, into install.snp in its data directory; then all of it is verified, as every snapshot is that a node
/// starts from, and held against what was offered. Nothing else is changed meanwhile: the member has its log, and
/// votes.
///
///     idle ──offer──▶ fetching ──all there──▶ verifying ──sound──▶ whole: take()
///       ▲                │  ▲ lost pieces and other senders: on from where it was
///       └── not what was offered, or nobody has it any more (the newest offer is taken next)
///
/// One at a time: a newer snapshot is fetched when the one under way cannot be had, or nothing comes of it for a while.
/// A failure of this node's disk ends the attempt, never the node: the leader offers again.
/// Members' files of one batch are equal byte for byte, so it does not matter who sends.
///
/// SnapshotSource is the other side: it reads what a peer asks for out of this node's own snapshots.
///
/// The thread that owns the Disk.

#include <functional>
#include <optional>
#include <string>

#include "base/aligned_buffer.hpp"
#include "consensus/message.hpp"
#include "journal/disk/disk.hpp"
#include "journal/snapshot/snapshot_reader.hpp"
#include "runtime/cluster/snapshot/snapshot_frames.hpp"

namespace lockstep::cluster {

struct FetchProgress {
  consensus::NodeId peer = 0;  ///< who gives it
  std::uint64_t index = 0;     ///< of the snapshot's batch
  std::uint64_t bytes = 0;     ///< that are here
  std::uint64_t of_bytes = 0;
};

class SnapshotFetch {
 public:
  static constexpr std::uint64_t window_bytes = std::uint64_t{8} * snapshot_piece_bytes;
  static constexpr std::int64_t ask_again_ns = 500'000'000;  ///< without a piece
  static constexpr std::int64_t give_up_ns = 3'000'000'000;  ///< for a newer one, if that is offered

  SnapshotFetch(Disk& disk, std::string directory, const ClusterId& cluster)
      : disk_(disk), directory_(std::move(directory)), cluster_(cluster), buffer_(snapshot_piece_bytes) {}
  SnapshotFetch(const SnapshotFetch&) = delete;
  SnapshotFetch& operator=(const SnapshotFetch&) = delete;
  ~SnapshotFetch() { close(); }

  /// `peer` leads and offers this.
  void offer(consensus::NodeId peer, consensus::InstallRequest request, std::int64_t now_ns);
  /// A piece that came; what was not asked for is passed over.
  void take_piece(const SnapshotPiece& piece, std::span<const std::byte> bytes, std::int64_t now_ns);
  /// Asks for what is to come, or verifies a little more of what is whole.
  using Ask = std::function<void(consensus::NodeId peer, const SnapshotPiece& piece)>;
  int work(std::int64_t now_ns, const Ask& ask);
  /// When work() wants to be called at the latest.
  [[nodiscard]] std::int64_t deadline_ns() const;

  /// The offer whose file is whole, once; then the file is the caller's.
  [[nodiscard]] std::optional<consensus::Message> take();
  /// What is under way is of no use any more: the log has got past it.
  void drop_through(consensus::Index committed);
  [[nodiscard]] std::optional<FetchProgress> progress() const;

 private:
  enum class Stage : std::uint8_t { idle, fetching, verifying, whole };
  struct Offer {
    consensus::NodeId peer = 0;    ///< gives it
    consensus::NodeId leader = 0;  ///< of the request's term
    consensus::InstallRequest request;
    SnapshotManifest manifest;
  };

  [[nodiscard]] std::string path() const;
  void close();
  void stop();
  void begin_newer();
  void begin();
  void ask_for_more(const Ask& ask);
  void begin_verifying();
  void verify();
  [[nodiscard]] std::string fault_of(const SnapshotReader& snapshot) const;
  void reject(const std::string& why);

  Disk& disk_;
  std::string directory_;
  ClusterId cluster_;
  AlignedBuffer buffer_;
  Stage stage_ = Stage::idle;
  std::optional<Offer> offer_;  ///< what is under way
  std::optional<Offer> newer_;
  FileId file_ = FileId::none;
  std::uint64_t have_ = 0;
  std::uint64_t asked_ = 0;
  std::int64_t asked_ns_ = 0;  ///< when the last piece came, or was asked for again
  std::int64_t moved_ns_ = 0;  ///< when the last piece came, or the offer
  std::optional<SnapshotVerifier> verifier_;
};

/// Reads a piece of a snapshot's file into `output` as a snapshot_piece's body; of length 0 when it is not there.
void read_piece_of(Disk& disk, const std::string& directory, const SnapshotPiece& wanted, std::string& output);

}  // namespace lockstep::cluster
