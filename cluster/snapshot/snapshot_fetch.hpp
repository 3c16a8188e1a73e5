// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SnapshotFetch downloads an offered snapshot into install.snp, keeping several chunk requests in flight. It then
/// verifies the file and compares it with the offered manifest. Meanwhile the member keeps its log and can still vote.
/// Stages:
///
///     idle ──offer──▶ fetching ──▶ verifying ──▶ whole ──take()──▶ idle
///
/// One download runs at a time. If it fails or stalls, the newest offer is tried next. A local disk error aborts only
/// the attempt, and the leader repeats its offer. Snapshots of the same batch are identical on all members, so a
/// download can resume from another sender.
///
/// Single-threaded. All file I/O runs through the `RunTask` function.

#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "cluster/consensus/message.hpp"
#include "cluster/snapshot/snapshot_frames.hpp"
#include "journal/disk/disk.hpp"
#include "journal/snapshot/snapshot_reader.hpp"

namespace lockstep::cluster {

struct FetchProgress {
  consensus::NodeId peer = 0;  ///< The peer that sends the snapshot.
  std::uint64_t index = 0;     ///< The snapshot's batch index.
  std::uint64_t bytes = 0;     ///< Bytes received.
  std::uint64_t total_bytes = 0;
};

class SnapshotFetch {
 public:
  static constexpr std::uint64_t window_bytes = std::uint64_t{8} * snapshot_piece_bytes;
  static constexpr std::int64_t retry_ns = 500'000'000;  ///< Time without data before requests are resent.
  /// A download that receives no data for this long is abandoned, if a peer has since offered another snapshot.
  static constexpr std::int64_t give_up_ns = 3'000'000'000;

  /// Runs `work`, which may block, and then `done` on the caller's thread. Tasks must run one at a time, in order.
  using RunTask = std::function<void(std::function<void()> work, std::function<void()> done)>;

  SnapshotFetch(Disk& disk, std::string directory, const ClusterId& cluster, RunTask run_task)
      : disk_(disk), directory_(std::move(directory)), cluster_(cluster), run_task_(std::move(run_task)) {}

  void offer(consensus::NodeId peer, consensus::InstallRequest request, std::int64_t now_ns);
  /// Writes a received chunk of the snapshot file. Ignores it unless it is the next chunk of the current download.
  void take_piece(const SnapshotPiece& piece, std::span<const std::byte> bytes, std::int64_t now_ns);
  /// Reports that a chunk is still arriving. Repeating the requests would only fill a slow network with copies.
  void note_progress(std::int64_t now_ns) { moved_ns_ = asked_ns_ = now_ns; }
  /// Callback through which work() requests a chunk of the snapshot file from a peer.
  using Ask = std::function<void(consensus::NodeId peer, const SnapshotPiece& piece)>;
  int work(std::int64_t now_ns, const Ask& ask);
  /// Returns the time by which work() must be called again.
  [[nodiscard]] std::int64_t deadline_ns() const;

  /// Removes and returns the install request if its snapshot is downloaded and verified. The caller then owns the file.
  [[nodiscard]] std::optional<consensus::Message> take();
  /// Cancels offers and downloads of snapshots that end at or before the commit index `committed`. They are no longer
  /// needed.
  void drop_through(consensus::Index committed);
  [[nodiscard]] std::optional<FetchProgress> progress() const;

 private:
  enum class Stage : std::uint8_t { idle, fetching, verifying, whole };
  struct Offer {
    consensus::NodeId peer = 0;    ///< The peer that sends the snapshot.
    consensus::NodeId leader = 0;  ///< Leader of the request's term.
    consensus::InstallRequest request;
    SnapshotManifest manifest;
  };

  /// The file of one download. Only tasks use its fields.
  struct File {
    OwnedFile open;
    std::optional<SnapshotVerifier> verifier;
  };

  [[nodiscard]] std::string path() const;
  /// Runs `work` as a task. Calls `done` with its result, unless the download has ended meanwhile.
  void run(std::function<Result<bool>(File&)> work, std::function<void(const Result<bool>&)> done);
  void stop();
  void begin_newer();
  void begin();
  void request_more(const Ask& ask);
  void verify();
  void reject_file(const Error& error, const Ask& ask);
  void reject(const std::string& why);

  Disk& disk_;
  std::string directory_;
  ClusterId cluster_;
  RunTask run_task_;
  Stage stage_ = Stage::idle;
  std::optional<Offer> offer_;  ///< The current download.
  std::optional<Offer> newer_;
  /// For each peer, the batch index of the last snapshot that failed to download. If the peer offers that snapshot
  /// again within give_up_ns, the offer is ignored.
  std::map<consensus::NodeId, std::uint64_t> failed_;
  std::shared_ptr<File> file_;
  std::uint64_t have_ = 0;  ///< Bytes received.
  std::uint64_t written_ = 0;
  std::uint64_t asked_ = 0;
  std::int64_t asked_ns_ = 0;     ///< When data last arrived or requests were last resent.
  std::int64_t moved_ns_ = 0;     ///< When data last arrived or the download began.
  bool is_verifying_ = false;     ///< A task of verify() is running.
  std::optional<Error> invalid_;  ///< Why the file failed verification. work() tells the sender.
};

/// Reads the `wanted` chunk of a local snapshot file into `output`, as the body of a snapshot_piece frame. If the file
/// cannot be read, writes a chunk of length 0 and returns false.
[[nodiscard]] bool read_piece_of(Disk& disk, const std::string& directory, const SnapshotPiece& wanted,
                                 std::string& output);

}  // namespace lockstep::cluster
