// SPDX-License-Identifier: Apache-2.0
#pragma once
/// A backup is a set of immutable objects in a BackupStore. Each is one zstd frame (RFC 8878). Its name describes it,
/// so a listing alone shows what can be restored:
///
///     KIND-FIRST_BATCH-LAST_BATCH-LAST_SEQ-LAST_TIME_NS-HISTORY-BYTES-HASH-WRITER[-LABEL].zst
///
/// A `log` holds consecutive chunks (backup/chunk.hpp). A `snapshot` holds a snapshot file. A `gap` is
/// empty, and records that the backup does not cover its batches and continues with a snapshot. A gap from batch 1
/// marks where the backup begins. Logs may overlap, because small ones are merged and because two processes may write
/// at once.
///
/// The other kinds are *attachments*. They have a label, and no restore of a state needs them:
///
///     KIND        FIRST_BATCH             LAST_*             LABEL            Content
///     release     its activation          the same           RELEASE          none
///     executable  that of its release     the same batch     RELEASE.BUILD    the file
///     skip        the skipped batch       the same           its invocation   none
///     break       the first that changed  its record         EQUAL_SEQ.LAST_BATCH of the HistoryBreak
///
/// Blocking; not thread-safe.

#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "backup/chunk.hpp"
#include "backup/store.hpp"
#include "base/descriptor.hpp"
#include "replay/core/position.hpp"

struct ZSTD_CCtx_s;

namespace lockstep {

struct BackupObject {
  enum class Kind { gap, log, snapshot, release, executable, skip, history_break };

  Kind kind = Kind::log;
  std::uint64_t first_batch = 0;  ///< For a snapshot, the same as `last.batch`.
  Position last = {};
  std::uint64_t history = 0;  ///< See ChunkHeader::history.
  std::uint64_t bytes = 0;
  std::uint64_t hash = 0;    ///< XXH3-64 of each MiB of the file, seeded with that of the previous one.
  std::uint16_t writer = 0;  ///< Random, so that two processes do not write the same file.
  std::string label = {};    ///< Digits, lower-case letters and dots.
  // The other fields are not part of the name.
  std::string damage = {};     ///< Why the object cannot be used, as far as that is known.
  std::int64_t stored_ns = 0;  ///< See BackupStore::File.

  [[nodiscard]] std::string name() const;
  [[nodiscard]] static std::optional<BackupObject> parse(const std::string& name);
  [[nodiscard]] bool is_intact(Kind wanted) const { return kind == wanted && damage.empty(); }
  [[nodiscard]] bool is_attachment() const { return kind > Kind::snapshot; }
  /// Returns the number that the label starts with, or 0.
  [[nodiscard]] std::uint64_t label_number() const;
  /// Requires Kind::history_break.
  [[nodiscard]] HistoryBreak marked_break() const;
};

/// Returns the attachments that mark the releases, skips and breaks of `chunk`. They lack the history and the writer.
[[nodiscard]] std::vector<BackupObject> marks_of(const Chunk& chunk);

/// Compresses the contents of an object into a temporary file.
class ObjectWriter {
 public:
  /// `object` needs its kind, first batch, history and writer.
  [[nodiscard]] static Result<ObjectWriter> create(BackupObject object);

  /// `last` is the position that the object has reached with these bytes.
  [[nodiscard]] Result<void> append(std::string_view bytes, const Position& last);
  /// Completes the object and stores it. May be called again after an error, unless has_failed().
  [[nodiscard]] Result<void> store_in(BackupStore& store);
  /// Returns true if the temporary file could not be completed.
  [[nodiscard]] bool has_failed() const { return failure_.has_value(); }

  /// `bytes` is a lower bound until store_in() is called.
  [[nodiscard]] const BackupObject& object() const { return object_; }

 private:
  ObjectWriter(BackupObject object, Descriptor file);
  [[nodiscard]] Result<void> compress(std::string_view bytes, bool is_last);

  BackupObject object_;
  Descriptor file_;
  std::unique_ptr<ZSTD_CCtx_s, std::size_t (*)(ZSTD_CCtx_s*)> compressor_;  // Null once the object is complete.
  std::string block_;
  std::optional<Error> failure_;
};

/// A point in a backup's history, of which only one coordinate is known. The default is the end of the backup.
struct HistoryPoint {
  std::uint64_t batch = UINT64_MAX;
  std::uint64_t seq = UINT64_MAX;
  std::int64_t time_ns = INT64_MAX;

  /// Reads the text of a position (see DataDirectory::resolve()). Invalid text yields the end.
  [[nodiscard]] static HistoryPoint parse(std::string_view text, std::uint64_t last_seq);
  [[nodiscard]] bool is_start() const { return seq == 0; }
  [[nodiscard]] bool is_reached_at(const Position& at) const {
    return at.batch >= batch || at.seq >= seq || at.time_ns >= time_ns;
  }
  [[nodiscard]] bool is_passed_at(const Position& at) const {
    return at.batch > batch || at.seq > seq || at.time_ns > time_ns;
  }
  friend bool operator==(const HistoryPoint&, const HistoryPoint&) = default;
};

class Backup {
 public:
  /// Every position from `first` to `last` can be restored. `first` is a snapshot or the start of the journal.
  struct Range {
    Position first;
    Position last;
  };
  /// Batches that cannot be restored, because of a recorded gap or because a log or snapshot is missing.
  struct Hole {
    using Kind = BackupObject::Kind;
    Kind kind = Kind::gap;
    Position after;
    std::uint64_t last_batch = 0;

    [[nodiscard]] bool is_missing() const { return kind != Kind::gap; }
    [[nodiscard]] std::string text() const;
  };
  struct Extraction {
    HistoryPoint from = {};
    HistoryPoint to = {};
    bool needs_state = true;  ///< If false, no snapshot is fetched, and the batches can only be printed.
    /// Starts at this snapshot of a Range, or at batch 0, and ends exactly at `to`. `from` is ignored.
    std::optional<std::uint64_t> exactly_from = {};
  };
  using OnProgress = std::function<void(std::uint64_t read_bytes)>;
  using ReceiveChunk = std::function<Result<void>(const Chunk&)>;

  /// Has no objects until refresh(). Downloads go to the directory `scratch`. `store` must outlive the backup.
  Backup(BackupStore& store, std::string scratch, OnProgress on_progress = {})
      : store_(&store), scratch_(std::move(scratch)), on_progress_(std::move(on_progress)) {}
  /// Also lists the store, which may be empty.
  [[nodiscard]] static Result<Backup> open(BackupStore& store, std::string scratch = {}, OnProgress on_progress = {});
  /// Returns true if `location` is a remote, or a directory that has an object of a backup.
  [[nodiscard]] static bool is_at(const std::string& location);

  /// Lists the store again.
  [[nodiscard]] Result<void> refresh();
  /// Sorted by first batch, and without the attachments.
  [[nodiscard]] const std::vector<BackupObject>& objects() const { return objects_; }
  /// Sorted by first batch. Two processes may have stored the same one.
  [[nodiscard]] const std::vector<BackupObject>& attachments() const { return attachments_; }
  [[nodiscard]] const std::vector<BackupStore::File>& unfinished() const { return unfinished_; }
  /// Returns the latest position of any object, intact or not.
  [[nodiscard]] Position end() const;
  [[nodiscard]] Position intact_end() const;
  /// Returns the fewest intact logs that hold the batches after `batch`, as far as none is missing.
  [[nodiscard]] std::vector<BackupObject> logs_after(std::uint64_t batch) const;
  /// Oldest first.
  [[nodiscard]] std::vector<Range> ranges() const;
  [[nodiscard]] bool can_restore(const Position& at) const;
  [[nodiscard]] std::vector<Hole> holes() const;
  /// Returns text such as "seq 17 (batch 4, TIME) to seq 99 (batch 9, TIME)".
  [[nodiscard]] std::string ranges_text() const;

  /// Passes the chunks of `logs` to receive(), in order. Stops and returns false at a log that is damaged or has been
  /// removed. objects() then reflects that.
  [[nodiscard]] Result<bool> read_logs(std::span<const BackupObject> logs, const ReceiveChunk& receive);
  /// Reads the objects completely, and sets BackupObject::damage where necessary.
  [[nodiscard]] Result<void> check(std::vector<BackupObject> objects);
  /// Reads the position after `batch`, with its chain hash, from a log or a snapshot. Returns nullopt if no intact
  /// object has it. Sets BackupObject::damage where necessary.
  [[nodiscard]] Result<std::optional<JournalPosition>> read_position(std::uint64_t batch);
  /// Forgets what is known of an object's damage, because it has been stored again.
  void note_replaced(const BackupObject& object);

  /// Writes the content of a snapshot or an executable to the new file `target`. Returns false if the object is damaged
  /// or has been removed.
  [[nodiscard]] Result<bool> copy_out(const BackupObject& object, const std::string& target);

  /// Creates the data directory `directory` with the latest snapshot before `from` and the batches up to the first
  /// recorded hashes after `to`. Uses another object in place of a damaged one if possible. Otherwise fails with
  /// ErrorCode::corrupt, and says what can be restored.
  [[nodiscard]] Result<void> extract(const Extraction& wanted, const std::string& directory);

 private:
  class Extractor;
  using Receive = std::function<Result<void>(std::span<const std::byte>)>;

  [[nodiscard]] Result<bool> read_each(
      std::span<const BackupObject> objects,
      const std::function<Result<void>(const BackupObject&, const std::string&)>& read);
  [[nodiscard]] Result<void> decompress(const BackupObject& object, const std::string& path, const Receive& receive);
  [[nodiscard]] Result<void> read_chunks(const BackupObject& log, const std::string& path, const ReceiveChunk& receive);
  [[nodiscard]] BackupObject* find_listed(const std::string& name);
  [[nodiscard]] std::unexpected<Error> unavailable(const std::string& what) const;

  BackupStore* store_;
  std::string scratch_;
  OnProgress on_progress_;
  std::vector<BackupObject> objects_;
  std::vector<BackupObject> attachments_;
  std::vector<BackupStore::File> unfinished_;
  std::uint64_t read_bytes_ = 0;
};

}  // namespace lockstep
