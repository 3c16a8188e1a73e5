// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <memory>
#include <nlohmann/json.hpp>

#include "base/decimal.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/slice.hpp"
#include "replay/journal_range.hpp"
#include "replay/state/save_snapshot.hpp"
#include "runtime/executor/crash_handler.hpp"
#include "tools/cli/journal_command.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

struct JournalCutOptions {
  std::string from;
  std::string to;
  std::string range;
  std::string since;
  std::string until;
  bool new_snapshot = false;
  bool json = false;
};

Result<SeqRange> range_to_cut(Disk& disk, const JournalCutOptions& options) {
  std::uint64_t last_seq = 0;
  if (options.range.contains('-') || options.range.contains("end")) {
    const auto info = LOCKSTEP_TRY(inspect_journal(disk, options.from, InspectDepth::blocks));
    last_seq = info.last.seq;
  }
  auto range = LOCKSTEP_TRY(parse_seq_range(options.range, last_seq));
  if (options.range.starts_with("start..")) {  // In a pruned journal, "start" is just after the oldest snapshot.
    const auto directory = LOCKSTEP_TRY(DataDirectory::open(disk, options.from));
    range.first = std::min(directory.first().seq + 1, range.last);
  }
  return limit_to_times(range, options.since, options.until, disk, options.from);
}

Result<std::uint64_t> write_new_snapshot(Disk& disk, const Application* application, const SliceRequest& request) {
  if (application == nullptr)
    return fail(ErrorCode::usage, "--new-snapshot needs actor code; run it with your application's executable");
  install_crash_handler();
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(disk, request.from, *application));
  Progress progress("replaying", "messages", request.first_seq);
  return save_snapshot_before(directory, *application, request.first_seq, request.to,
                              {.on_progress = [&](std::uint64_t seq) { progress.update(seq); }});
}

/// A replay can verify the copied range (`slice`) only up to its last recorded state hash. If records follow that hash,
/// suggests a longer range that includes the next hash.
void suggest_verifiable_range(Disk& disk, const SliceRequest& request, const Slice& slice) {
  const auto hashes = read_hash_log(disk, request.from);
  if (!hashes) return;  // The source may have no hash log.
  const auto next = std::ranges::lower_bound(hashes->entries, slice.last.index, {}, &HashEntry::index);
  if (next == hashes->entries.end() || next->last_seq <= slice.last.seq) return;
  fmt::print(stderr,
             "note: a replay cannot verify the end of this copy; to include the next recorded hash, cut {}..{}\n",
             request.first_seq, next->last_seq + 1);
}

Result<Slice> cut(const Application* application, const JournalCutOptions& options) {
  PosixDisk disk;
  const SeqRange range = LOCKSTEP_TRY(range_to_cut(disk, options));
  SliceRequest request{.from = options.from, .to = options.to, .first_seq = range.first, .last_seq = range.last};
  const bool is_to_end = options.range.ends_with("..end") && options.until.empty();
  if (is_to_end) {
    ++request.last_seq;  // Also copy trailing batches that fire timers but hold no records.
    request.from_newest_snapshot = options.range == "-1..end";
  }
  if (options.new_snapshot) request.write_snapshot = [&] { return write_new_snapshot(disk, application, request); };
  auto slice = cut_slice(disk, request);
  if (slice && !options.range.empty() && slice->last.seq < range.last)
    fmt::print(stderr, "note: the journal ends at seq {}, so only part of the range {} was copied\n", slice->last.seq,
               options.range);
  if (slice && !is_to_end) suggest_verifiable_range(disk, request, *slice);
  return slice;
}

ExitCode journal_cut_command(const Application* application, const JournalCutOptions& options) {
  const auto slice = cut(application, options);
  if (!slice) return report(slice.error());
  if (options.json) {
    nlohmann::json out{{"schema", "lockstep.journal.cut/1"},
                       {"from", options.from},
                       {"to", options.to},
                       {"first_batch", slice->before.index + 1},
                       {"last_batch", slice->last.index},
                       {"first_seq", slice->before.seq + 1},
                       {"last_seq", slice->last.seq},
                       {"chain", slice->last.chain.hex()},
                       {"snapshot", nullptr}};
    if (slice->snapshot) out["snapshot"] = *slice->snapshot;
    print_json_line(out);
  } else if (slice->last.seq == slice->before.seq) {
    fmt::print("{}: copied the snapshot of batch {} (seq {}) and {} with no records\n", options.to,
               with_separators(slice->before.index), with_separators(slice->before.seq),
               pluralize(slice->last.index - slice->before.index, "batch"));
  } else {
    fmt::print("{}: batches {}..{}   seq {}..{}   {}\n", options.to, with_separators(slice->before.index + 1),
               with_separators(slice->last.index), with_separators(slice->before.seq + 1),
               with_separators(slice->last.seq),
               slice->snapshot ? fmt::format("after the snapshot of batch {}", with_separators(*slice->snapshot))
                               : std::string("from the first batch"));
  }
  return ExitCode::success;
}

}  // namespace

void add_journal_cut(cli::Command parent, const Application* application) {
  auto options = std::make_shared<JournalCutOptions>();
  cli::Command command = parent.add("cut", "Copy a range of the journal to a new data directory",
                                    [=] { return journal_cut_command(application, *options); });
  command.data_directory(&options->from, "Source data directory; not modified", &options->range);
  command.text("RANGE", &options->range, "Sequence numbers, rounded to whole batches: A..B (B excluded) or A..end");
  command.text("--range", &options->range,
               "Same as RANGE, but also accepts -N..end (the last N records); "
               "-1..end makes a backup from the newest snapshot");
  command.text("-o,--out", &options->to, "Directory to create").required();
  command.text("--since", &options->since, "Copy the records from this time on, such as 2026-01-07T10:36:00Z");
  command.text("--until", &options->until, "Copy the records before this time");
  command.flag("--new-snapshot", &options->new_snapshot,
               "Start the copy with a new snapshot, made by replaying up to RANGE; needs actor code");
  command.json_flag(&options->json);
}

}  // namespace lockstep
