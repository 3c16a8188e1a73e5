// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <cstdio>
#include <deque>
#include <memory>
#include <optional>

#include "journal/disk/posix_disk.hpp"
#include "journal/read/reader.hpp"
#include "journal/repair/inspect.hpp"
#include "replay/history/data_directory.hpp"
#include "replay/journal_range.hpp"
#include "replay/record_printer.hpp"
#include "replay/stored_manifest.hpp"
#include "tools/cli/journal_command.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/cli/stop_signals.hpp"
#include "tools/console/command_process.hpp"

namespace lockstep {
namespace {

struct JournalDumpOptions {
  std::string data;
  std::string range;         ///< Sequence numbers to print; see parse_seq_range().
  std::string message_type;  ///< Substring filter on the type name.
  std::string actor;         ///< TYPE or TYPE/KEY.
  std::string since;
  std::string until;
  std::uint64_t limit = 0;            ///< Maximum number of records to print; 0 means no limit.
  std::optional<std::uint64_t> last;  ///< Start this many records before the end.
  bool follow = false;
  bool json = false;
};

/// Prints matching journal records, up to a limit.
class RecordLines {
 public:
  RecordLines(const JournalDumpOptions& options, const StateSelection& actors, const SeqRange& range)
      : printer_(options.message_type, actors, options.json), range_(range), limit_(options.limit) {}

  /// Prints the batch's matching records. Returns false once the record limit or the end of the range is reached.
  bool print(const JournalReader& reader, const BatchView& batch) {
    printer_.use_schema(reader, batch.header->schema_id);
    if (batch.header->record_count != 0 && first_seq_ == 0) first_seq_ = batch.header->first_seq;
    last_seq_ = batch.header->first_seq + batch.header->record_count - 1;
    in_range_ = in_range_ || (batch.header->record_count != 0 && range_.first <= last_seq_ &&
                              range_.last >= batch.header->first_seq);
    RecordCursor records(batch.payload);
    while (const auto record = records.next()) {
      if (!range_.contains(record->header->seq) || !printer_.matches(*record)) continue;
      if (!printer_.print(*record, batch.header->index)) corrupt_ = true;
      if (++printed_ == limit_) return false;
    }
    return range_.last > last_seq_;
  }

  /// Fails if the user filtered on an unknown message type, or on a range that has no records. Call after reading.
  [[nodiscard]] Result<void> check_filters(const JournalDumpOptions& options) const {
    if (first_seq_ == 0) return {};
    LOCKSTEP_TRY(printer_.check_type());
    if (in_range_) return {};
    return fail(ErrorCode::usage, fmt::format("{} has no records in the range {}; its sequence numbers run from {} {}",
                                              options.data, options.range, first_seq_,
                                              range_.last < first_seq_ ? "onward" : fmt::format("to {}", last_seq_)));
  }
  [[nodiscard]] Result<void> check_type() const { return printer_.check_type(); }
  [[nodiscard]] bool corrupt() const { return corrupt_; }

 private:
  RecordPrinter printer_;
  SeqRange range_;
  std::uint64_t limit_;
  std::uint64_t printed_ = 0;
  std::uint64_t first_seq_ = 0;  ///< Sequence number of the first record read, or 0 if none yet.
  std::uint64_t last_seq_ = 0;
  bool in_range_ = false;
  bool corrupt_ = false;  ///< A record did not match its schema.
};

/// Reads batches, skipping corrupt regions. Reports each region and its lost sequence numbers on stderr.
class SkippingReader {
 public:
  explicit SkippingReader(JournalReader& reader) : reader_(reader) {}

  /// Returns the next readable batch, or nullopt at the end.
  Result<std::optional<BatchView>> next() {
    for (;;) {
      auto batch = reader_.next();
      if (batch) {
        if (lost_from_ != 0) report_gap(*batch ? (*batch)->header : nullptr);
        return batch;
      }
      if (batch.error().code != ErrorCode::corrupt) return batch;
      corrupt_ = true;
      if (lost_from_ == 0) lost_from_ = reader_.position().seq + 1;
      fmt::print(stderr, "lockstep: {}\n", batch.error().message);
      const auto passed = LOCKSTEP_TRY(reader_.skip_corruption());
      if (passed) continue;
      report_gap(nullptr);
      return std::nullopt;
    }
  }
  [[nodiscard]] bool corrupt() const { return corrupt_; }

 private:
  void report_gap(const BatchHeader* following) {
    if (following == nullptr) {
      fmt::print(stderr, "lockstep: records from seq {} on cannot be read\n", lost_from_);
    } else if (following->first_seq > lost_from_) {
      fmt::print(stderr, "lockstep: seqs {}..{} cannot be read; continuing at seq {}\n", lost_from_,
                 following->first_seq - 1, following->first_seq);
    }
    lost_from_ = 0;
  }

  JournalReader& reader_;
  std::uint64_t lost_from_ = 0;  ///< First sequence number of the corrupt region being skipped, or 0.
  bool corrupt_ = false;
};

/// Returns the last readable sequence number. Skips corruption silently, because the dump reports it later.
Result<std::uint64_t> last_readable_seq(Disk& disk, const std::string& data) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, data, 0));
  std::uint64_t last = 0;
  for (;;) {
    const auto batch = reader.next();
    if (batch && !*batch) return last;
    if (batch) last = (*batch)->header->first_seq + (*batch)->header->record_count - 1;
    if (batch) continue;
    if (batch.error().code != ErrorCode::corrupt) return std::unexpected(batch.error());
    if (!LOCKSTEP_TRY(reader.skip_corruption())) return last;
  }
}

Result<StateSelection> actors_to_dump(Disk& disk, const JournalDumpOptions& options) {
  if (options.actor.empty()) return StateSelection{};
  const Manifest manifest = LOCKSTEP_TRY(read_manifest(disk, options.data));
  auto actors = StateSelection::parse(manifest, options.actor);
  if (!actors) {  // An upgrade may have removed the actor type, so look for it in the earlier releases.
    for (const Release& release : read_releases(disk, options.data).value_or(std::vector<Release>())) {
      const auto older = read_manifest(disk, options.data, release.genesis);
      if (!actors && older) actors = StateSelection::parse(*older, options.actor);
    }
  }
  if (!actors || actors->field.empty()) return actors;
  return fail(ErrorCode::usage, "--actor takes TYPE or TYPE/KEY; `replay blame` lists the changes of a field");
}

/// Returns the batch at which `range` starts. Returns 0, the oldest batch, if the search fails.
std::uint64_t first_batch_to_dump(Disk& disk, const std::string& data, const SeqRange& range) {
  if (range.first <= 1) return 0;
  const auto directory = DataDirectory::open(disk, data);
  if (!directory || range.first <= directory->first().seq) return 0;
  return directory->at_seq(range.first).value_or(Position{}).batch;
}

/// Returns the part of `range` that holds its last `options.last` matching records. Searches backwards, in windows of
/// growing size. If the journal is corrupt, the result keeps the end of `range`, so that the dump reaches the
/// corruption and reports it.
Result<SeqRange> range_of_newest(Disk& disk, const JournalDumpOptions& options, const StateSelection& actors,
                                 SeqRange range) {
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(disk, options.data));
  const std::uint64_t last_seq = std::min(range.last, directory.last().seq);
  if (range.first > last_seq) return range;
  bool is_intact = !directory.corruption();
  RecordPrinter filter(options.message_type, actors, false);
  Progress progress("searching", "messages", last_seq - range.first + 1);
  std::uint64_t missing = *options.last, searched = 0;
  for (std::uint64_t last = last_seq, size = 4096;; size *= 8) {
    const SeqRange window{last - std::min(size, last - range.first), last};
    auto reader =
        LOCKSTEP_TRY(JournalReader::open(disk, options.data, first_batch_to_dump(disk, options.data, window)));
    const bool is_oldest = window.first == range.first || reader.position().seq >= window.first;
    std::deque<std::uint64_t> found;
    while (reader.position().seq < window.last) {
      const auto batch = reader.next();
      if (!batch && batch.error().code != ErrorCode::corrupt) return std::unexpected(batch.error());
      is_intact = is_intact && batch.has_value();
      if (!batch && LOCKSTEP_TRY(reader.skip_corruption())) continue;
      if (!batch || !*batch) break;
      filter.use_schema(reader, (*batch)->header->schema_id);
      for (RecordCursor records((*batch)->payload); const auto record = records.next();) {
        if (!window.contains(record->header->seq)) continue;
        ++searched;
        if (filter.matches(*record)) found.push_back(record->header->seq);
        if (found.size() > missing) found.pop_front();
      }
      progress.update(searched);
    }
    if (is_intact && missing == *options.last && !found.empty()) range.last = found.back();
    missing -= found.size();
    if (missing == 0) return SeqRange{found.front(), range.last};
    if (is_oldest) return range;
    last = window.first - 1;
  }
}

Result<ExitCode> dump(const JournalDumpOptions& options) {
  // Finding the journal's last sequence number takes a scan. Use this placeholder instead, unless the range counts from
  // the end.
  constexpr std::uint64_t unbounded = UINT64_MAX / 2;
  PosixDisk disk;
  const bool counts_from_end = options.range.find('-') != std::string::npos;
  const auto last_seq = LOCKSTEP_TRY(counts_from_end ? last_readable_seq(disk, options.data) : unbounded);
  auto range = LOCKSTEP_TRY(parse_seq_range(options.range, last_seq));
  range = LOCKSTEP_TRY(limit_to_times(range, options.since, options.until, disk, options.data));
  const auto actors = LOCKSTEP_TRY(actors_to_dump(disk, options));
  if (options.last) range = LOCKSTEP_TRY(range_of_newest(disk, options, actors, range));
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, options.data, first_batch_to_dump(disk, options.data, range)));
  RecordLines lines(options, actors, range);
  SkippingReader batches(reader);
  // Report progress only to the web console. On a terminal, a progress bar would mix with the records.
  std::optional<Progress> progress;
  if (console::is_command_process() && !options.last) progress.emplace("searching", "messages", 0);
  for (;;) {
    const auto batch = LOCKSTEP_TRY(batches.next());
    if (!batch || !lines.print(reader, *batch)) break;
    if (progress) progress->update(reader.position().seq);
  }
  if (reader.tail()) fmt::print(stderr, "note: {}\n", describe(*reader.tail()));
  if (batches.corrupt() || lines.corrupt()) return ExitCode::corrupt;
  LOCKSTEP_TRY(lines.check_filters(options));
  return ExitCode::success;
}

/// Prints new records until SIGINT or SIGTERM.
Result<ExitCode> follow(const JournalDumpOptions& options) {
  constexpr long poll_interval_ms = 20;
  constexpr int batches_per_signal_check = 256;
  const StopSignals signals;
  PosixDisk disk;
  const auto info = LOCKSTEP_TRY(inspect_journal(disk, options.data, InspectDepth::blocks));
  const std::uint64_t last = std::min(options.last.value_or(10), info.last.seq);
  const std::uint64_t following = info.last.index + 1;
  // To show the last N messages, start N batches before the end. Some batches are empty, so fewer may be shown.
  const std::uint64_t from = std::max(info.first_index, following - std::min(last, following - 1));
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, options.data, from));
  const auto actors = LOCKSTEP_TRY(actors_to_dump(disk, options));
  RecordLines lines(options, actors, {.first = info.last.seq - last + 1, .last = UINT64_MAX});
  for (int printed = 1;; ++printed) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    const bool at_end = !batch;
    if (!at_end && !lines.print(reader, *batch)) break;
    if (!at_end) LOCKSTEP_TRY(lines.check_type());
    if (at_end) LOCKSTEP_TRY(flush_stdout());
    if ((at_end || printed % batches_per_signal_check == 0) && signals.wait(at_end ? poll_interval_ms : 0)) break;
  }
  return lines.corrupt() ? ExitCode::corrupt : ExitCode::success;
}

Result<ExitCode> journal_dump_command(const JournalDumpOptions& options) {
  if (options.follow && !(options.range.empty() && options.since.empty() && options.until.empty()))
    return fail(ErrorCode::usage, "--follow starts at the end of the journal; remove RANGE, --since and --until");
  if (!options.follow && options.last == 0U)
    return fail(ErrorCode::usage, "--last must be at least 1 without --follow");
  return options.follow ? follow(options) : dump(options);
}

}  // namespace

void add_journal_dump(cli::Command parent) {
  auto options = std::make_shared<JournalDumpOptions>();
  cli::Command command =
      parent.add("dump", "Print decoded messages", [options] { return conclude(journal_dump_command(*options)); });
  command.data_directory(&options->data, "Data directory", &options->range);
  command.text("RANGE", &options->range, "Sequence numbers: N, A..B (B excluded) or A..end");
  command.text("--range", &options->range, "Same as RANGE, but also accepts -N..end (the last N records)");
  command.text("--since", &options->since, "Print only records from this time on, such as 2026-01-07T10:36:00Z");
  command.text("--until", &options->until, "Print only records before this time");
  command.text("--type", &options->message_type, "Print only messages whose type name contains this text");
  command.text("--actor", &options->actor, "Print only requests to this actor (TYPE/KEY) or actor type");
  command.integer("--limit", &options->limit, "Stop after this many messages", 1);
  command.integer(
      "--last", &options->last,
      "Print only the last N records that match; with --follow, start N records before the end (default 10)");
  command.flag("--follow", &options->follow, "Print messages as they are appended, like tail -f");
  command.flag("--json", &options->json, "Print one JSON object per line");
}

}  // namespace lockstep
