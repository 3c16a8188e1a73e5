// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A read-only view of a data directory, which may belong to a running node. It needs no actor code and takes no lock.
/// The end of the journal is fixed when the directory is opened. A command gets it from a History
/// (history/history.hpp). Blocking; use it on one thread, like its Disk.

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/read/tail_classification.hpp"
#include "lockstep/address.hpp"
#include "lockstep/manifest.hpp"
#include "replay/core/actor_names.hpp"
#include "replay/core/message_decoder.hpp"
#include "replay/core/position.hpp"
#include "replay/core/releases.hpp"

namespace lockstep {

class DataDirectory {
 public:
  /// Returns a snapshot file with the state right after the upgrade to a release, which it may have to compute.
  using FindFirstState = std::function<Result<std::string>(const Release&)>;

  /// Opens a data directory for reading, and finds the range of its journal and its snapshots. `disk` must outlive the
  /// result.
  [[nodiscard]] static Result<DataDirectory> open(Disk& disk, const std::string& path);
  /// Like open(), but omits the newest release if that has not started yet, and so has stored no manifest.
  [[nodiscard]] static Result<DataDirectory> open_started(Disk& disk, const std::string& path);
  /// Returns a view without the activation of a release that open_started() has omitted.
  [[nodiscard]] Result<DataDirectory> before_pending_upgrade() const;
  /// Returns a copy that reads through `other`, for use on another thread.
  [[nodiscard]] DataDirectory on_disk(Disk& other) const;

  /// Returns the application's releases, oldest first. Omits those that ended before the part of the journal that can
  /// still be replayed.
  [[nodiscard]] const std::vector<Release>& releases() const { return releases_; }
  /// Returns the release that manifest() describes and that a Replayer runs. By default it is the newest.
  [[nodiscard]] const Release& release() const { return release_; }
  [[nodiscard]] const Release& release_at(std::uint64_t batch) const;
  /// Returns a view of only the part of the journal that release `one` wrote. The view of an upgraded release starts at
  /// that release's oldest snapshot. To start right after the upgrade instead, pass a snapshot of that state as
  /// `start_file`.
  [[nodiscard]] Result<DataDirectory> only(const Release& one, const std::string& start_file = {}) const;
  /// Like only(), but tolerates journal positions that belong to another release. Instead of failing on such a
  /// position, resolve() and resolve_before() return first() or last().
  [[nodiscard]] Result<DataDirectory> part(const Release& one, const std::string& start_file) const;
  /// Returns the view of the release at `position` in which a replay can reach that position. If no snapshot of that
  /// release precedes it, calls the function of find_first_states_with().
  [[nodiscard]] Result<DataDirectory> replayable_at(const Position& position) const;
  void find_first_states_with(FindFirstState find) { find_first_state_ = std::move(find); }
  /// Returns true if `one` can be replayed up to `batch` without the migration from the previous release.
  [[nodiscard]] bool has_state(const Release& one, std::uint64_t batch) const;
  /// Returns a view of the whole journal that decodes the messages of release `one`.
  [[nodiscard]] Result<DataDirectory> with_names_of(const Release& one) const;
  /// Returns a view that decodes state and messages by another manifest, for ReplayerOptions::migrates.
  [[nodiscard]] Result<DataDirectory> with_manifest(Manifest manifest) const;
  [[nodiscard]] const std::string& start_file() const { return start_file_; }

  [[nodiscard]] Disk& disk() const { return *disk_; }
  [[nodiscard]] const std::string& path() const { return path_; }
  [[nodiscard]] const Manifest& manifest() const { return manifest_; }
  [[nodiscard]] const MessageDecoder& decoder() const { return *decoder_; }
  /// Returns a name such as `bank.Branch/3`.
  [[nodiscard]] std::string name_of(const Address& actor) const;
  /// Returns the state layout of an actor type, or null if the type is unknown.
  [[nodiscard]] const StateDescriptor* descriptor_of(std::uint32_t actor_type) const;

  /// Returns the earliest position whose state is known: batch 0, or the oldest snapshot of a pruned journal.
  [[nodiscard]] const Position& first() const { return first_; }
  /// Returns the end of the last readable batch.
  [[nodiscard]] const Position& last() const { return last_; }
  /// Returns the positions of the snapshots from which a replay can start, oldest first. Their contents have not been
  /// verified.
  [[nodiscard]] const std::vector<Position>& snapshots() const { return snapshots_; }
  /// Notes a snapshot that has been written since the directory was opened.
  void add_snapshot(const Position& position);
  /// Returns the last break that a snapshot records, or zeros.
  [[nodiscard]] HistoryBreak last_break() const;
  /// Maps the batch of each snapshot, of all releases, to the last break before it.
  [[nodiscard]] const std::map<std::uint64_t, HistoryBreak>& snapshot_breaks() const { return snapshot_breaks_; }
  /// Returns the batch before the oldest one that is stored. It may precede first().
  [[nodiscard]] std::uint64_t oldest_batch() const { return oldest_batch_; }
  /// Describes the torn write that follows the last readable batch, if there is one.
  [[nodiscard]] const std::optional<Finding>& tail() const { return tail_; }
  /// Returns an error if durable batches after last() are corrupt.
  [[nodiscard]] const std::optional<Error>& corruption() const { return corruption_; }
  /// Returns the last batch that had a recorded hash when the directory was opened, or 0.
  [[nodiscard]] std::uint64_t last_hashed_batch() const { return last_hashed_batch_; }
  /// Fails if the journal ends before a batch that the hash log records as durable.
  [[nodiscard]] Result<void> require_durable_batches() const;

  /// Returns the journal position that `text` names: a sequence number, a timestamp, an InvocationId, "start" or "end".
  /// This function and the next two each read about one segment file. If the position is not between first() and
  /// last(), they fail with an error that states the available range.
  [[nodiscard]] Result<Position> resolve(std::string_view text) const;
  [[nodiscard]] Result<Position> at_seq(std::uint64_t seq) const;
  [[nodiscard]] Result<Position> after_batch(std::uint64_t batch) const;
  /// Like resolve(), but returns the position just before a record or a time. For an invocation ID, returns the
  /// position before the invocation's batch.
  [[nodiscard]] Result<Position> resolve_before(std::string_view text) const;

 private:
  [[nodiscard]] static Result<DataDirectory> open_releases(Disk& disk, const std::string& path,
                                                           std::vector<Release> all);
  using IsBefore = std::function<bool(const JournalPosition&)>;

  DataDirectory(Disk& disk, std::string path, Manifest manifest)
      : disk_(&disk), path_(std::move(path)), manifest_(std::move(manifest)) {}

  [[nodiscard]] Result<void> find_last_hashes();
  [[nodiscard]] Result<void> find_first();
  [[nodiscard]] Result<void> find_last();
  [[nodiscard]] Result<void> end_with(const Release& one);
  [[nodiscard]] Position clamped(const Position& position) const;
  [[nodiscard]] Result<Position> at_time(std::int64_t time_ns) const;
  [[nodiscard]] Result<std::uint64_t> search_segments(const IsBefore& is_before) const;
  [[nodiscard]] Result<Position> scan(std::uint64_t seq, std::int64_t time_ns) const;
  [[nodiscard]] std::unexpected<Error> unavailable(const std::string& what, bool is_early) const;

  Disk* disk_;
  std::string path_;
  Manifest manifest_;
  std::shared_ptr<const MessageDecoder> decoder_;
  std::vector<Release> releases_;
  Release release_;
  std::string start_file_;
  FindFirstState find_first_state_;
  // If this object is a view of one release (see part()), the full data directory. Otherwise null.
  std::shared_ptr<const DataDirectory> whole_;
  Position first_;
  Position last_;
  std::vector<Position> snapshots_;
  std::map<std::uint64_t, HistoryBreak> snapshot_breaks_;
  std::uint64_t oldest_batch_ = 0;
  std::optional<Finding> tail_;
  std::optional<Error> corruption_;
  std::uint64_t last_hashed_batch_ = 0;
  std::uint64_t last_durable_batch_ = 0;
};

}  // namespace lockstep
