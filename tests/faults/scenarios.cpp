// SPDX-License-Identifier: Apache-2.0
#include "tests/faults/scenarios.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>

#include "journal/format/directory.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/gaps.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/repair.hpp"
#include "journal/repair/skips.hpp"
#include "journal/write/recovery.hpp"

namespace lockstep::faults {
namespace {

std::string path_of(std::uint64_t segment) {
  return data_directory + "/" + segment_name(segment);
}

Result<std::string> check_invariants(const ScenarioState& context, MemoryDisk& left) {
  return check_restart(left, context.expected);
}

// Scenario: creating a new journal.

bool prepare_nothing(ScenarioState&) {
  return true;
}

void start_only(ScenarioState& context) {
  context.start(2);
}

// Scenario: the writer preallocates segment files, switches to the next one and records that in the hard state file.

bool prepare_start(ScenarioState& context) {
  return context.start(2);
}

void make_segments_and_roll(ScenarioState& context) {
  context.append(26);
  context.run->advance(10'000'000);
  context.run_background_work();
}

bool prepare_batches(ScenarioState& context) {
  return context.start(2) && context.append(12);
}

void close(ScenarioState& context) {
  static_cast<void>(context.run->writer().close());
}

// Scenario: the writer removes the padding from (packs) a full segment in the background, and from the last segment at
// shutdown.

bool prepare_packing(ScenarioState& context) {
  return context.start(2, packed_journal);
}

void pack_and_shrink(ScenarioState& context) {
  for (int i = 0; i < 20; ++i)
    if (!context.run->append_small() || !context.run->settle()) return;
  context.run_background_work();
  if (context.run->writer().close()) static_cast<void>(context.run->writer().shrink());
}

// Scenarios: recovery when the end of the journal is intact, partially written or corrupt.

bool prepare_killed(ScenarioState& context) {
  if (!prepare_batches(context)) return false;
  context.run.reset();
  return true;
}

bool prepare_torn(ScenarioState& context) {
  if (!prepare_batches(context)) return false;
  context.disk.complete_only(0);
  for (int i = 0; i < 4; ++i) context.run->append(context.run->maker().make({5000}));
  MemoryDisk cut = context.disk.after_power_cut(7);
  context.disk.complete_only(UINT64_MAX);
  context.run.reset();
  context.disk = std::move(cut);
  return true;
}

void start_and_append(ScenarioState& context) {
  if (context.start(3)) context.append(4);
}

bool prepare_ambiguous(ScenarioState& context) {
  if (!prepare_killed(context)) return false;
  const auto info = inspect_journal(context.disk, data_directory, InspectDepth::blocks);
  if (!info) return false;
  const auto used =
      std::ranges::find_if(info->segments, [](const SegmentInfo& s) { return !s.sealed && !s.preallocated; });
  if (used == info->segments.end()) return false;
  const std::string path = data_directory + "/" + used->file;
  for (int sector = 0; sector < 2; ++sector)
    context.disk.overwrite(path, used->used_bytes + static_cast<std::uint64_t>(sector) * disk_block_bytes,
                           std::vector<std::byte>(disk_block_bytes, static_cast<std::byte>(0x70 + sector)));
  context.corrupt = context.disk.content(path);
  context.expected.accept_tail = true;
  return true;
}

void accept_tail(ScenarioState& context) {
  static_cast<void>(recover(context.disk, {.directory = data_directory, .accept_tail = true, .seed = 5}));
}

/// Checks the invariants, and that a complete *.bad copy of the corrupt file exists.
Result<std::string> check_copy_kept(const ScenarioState& context, MemoryDisk& left) {
  auto verdict = check_restart(left, context.expected);
  if (!verdict) return verdict;
  const auto names = left.list(data_directory);
  const bool kept = std::ranges::any_of(*names, [&](const std::string& name) {
    return name.ends_with(".bad") && std::ranges::equal(left.bytes(data_directory + "/" + name), context.corrupt);
  });
  if (!kept) return violation("repair did not keep a complete backup (.bad) of the corrupt segment");
  return verdict;
}

// Scenario: local repair of two journal segments whose end markers (SEAL blocks) are corrupt.

bool prepare_corrupt(ScenarioState& context) {
  if (!context.start(2) || !context.append(26)) return false;
  context.run.reset();
  if (!context.start(3) || !context.append(4)) return false;
  context.run.reset();
  const auto info = inspect_journal(context.disk, data_directory, InspectDepth::blocks);
  if (!info || info->segments.size() < 4) return false;
  for (const std::size_t segment : {0U, 2U}) {
    const std::uint64_t seal = info->segments[segment].used_bytes - seal_block_bytes;
    context.disk.flip_bit(path_of(info->segments[segment].segment_id), (seal + 300) * 8);
  }
  context.corrupt = context.disk.content(path_of(1));
  return true;
}

void repair(ScenarioState& context) {
  static_cast<void>(repair_journal(context.disk, data_directory, false));
}

Result<std::string> check_repaired(const ScenarioState& context, MemoryDisk& left) {
  const auto report = repair_journal(left, data_directory, false);
  if (!report) return violation("cannot resume an interrupted repair: " + report.error().message);
  if (!report->left.empty()) return violation("the journal still has gaps after resuming an interrupted repair");
  const auto again = repair_journal(left, data_directory, false);
  if (!again || !again->done.empty() || !again->left.empty()) return violation("repair is not idempotent");
  return check_copy_kept(context, left);
}

// Scenario: restoring missing batches from a peer's copy of the journal.

const std::string other_copy = "peer";

bool prepare_gap(ScenarioState& context) {
  if (!context.start(2) || !context.append(26)) return false;
  context.run.reset();
  const auto names = context.disk.list(data_directory);
  if (!names || !context.disk.make_directory(other_copy)) return false;
  for (const std::string& name : *names)
    context.disk.put(other_copy + "/" + name, context.disk.content(data_directory + "/" + name));
  const std::string path = path_of(1);
  const std::uint64_t half = context.disk.bytes(path).size() / 2 / disk_block_bytes * disk_block_bytes;
  context.disk.overwrite(path, half, std::vector<std::byte>(2 * disk_block_bytes, std::byte{0x33}));
  context.corrupt = context.disk.content(path);
  return true;
}

/// Reads the batches that are missing locally (`gap`) from the peer's copy of the journal.
Result<std::vector<OwnedBatch>> missing_batches(Disk& disk, const Gap& gap) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, other_copy, gap.before.index + 1));
  std::vector<OwnedBatch> batches;
  while (gap.lacks_batches() && reader.position().index < gap.last_index) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) return violation("a batch needed for repair is missing from the peer's journal");
    OwnedBatch owned{*batch->header, AlignedBuffer(batch->payload.size())};
    std::ranges::copy(batch->payload, owned.buffer.span().begin());
    batches.push_back(std::move(owned));
  }
  return batches;
}

/// Restores every missing range of the journal from the peer's copy. Returns the number of ranges.
Result<int> fill_gaps(Disk& disk) {
  for (int filled = 0;; ++filled) {
    const auto gaps = LOCKSTEP_TRY(find_gaps(disk, data_directory));
    if (gaps.empty()) return filled;
    const auto batches = LOCKSTEP_TRY(missing_batches(disk, gaps.front()));
    std::vector<StoredBatch> views;
    for (const OwnedBatch& batch : batches) views.push_back({batch.view()});
    LOCKSTEP_TRY(fill_gap(disk, data_directory, gaps.front(), views));
  }
}

void fill(ScenarioState& context) {
  static_cast<void>(fill_gaps(context.disk));
}

Result<std::string> check_filled(const ScenarioState& context, MemoryDisk& left) {
  const auto filled = fill_gaps(left);
  if (!filled) return violation("cannot restore missing batches from a peer after a crash: " + filled.error().message);
  return check_copy_kept(context, left);
}

// Scenario: deleting old journal segments after two snapshots.

bool prepare_long(ScenarioState& context) {
  return context.start(2) && context.append(40);
}

void prune(ScenarioState& context) {
  KeptSnapshots mark;
  mark.index = 38;
  mark.chain = context.expected.history[mark.index - 1].chain;
  mark.previous_index = 30;
  context.expected.first_index = mark.previous_index + 1;
  context.run->writer().maintenance().request_snapshot_mark(mark);
  context.run->writer().maintenance().request_prune(mark.previous_index + 1);
  context.run_background_work();
}

// Scenario: persisting a Raft term and vote.

void vote(ScenarioState& context) {
  auto file = HardStateFile::open(context.disk, data_directory);
  if (!file) return;
  HardState next = file->value();
  next.term = 7;
  next.voted_for = 3;
  context.done = file->store(next).has_value();
}

Result<std::string> check_vote(const ScenarioState& context, MemoryDisk& left) {
  // Read the vote only after recovery has run. Recovery rewrites the hard state, and must not lose the vote when it
  // does.
  auto verdict = check_restart(left, context.expected);
  if (!verdict) return verdict;
  const auto state = LOCKSTEP_TRY(load_hard_state(left, data_directory));
  const bool voted = state.term == 7 && state.voted_for == 3;
  const bool untouched = state.term == 0 && state.voted_for == 0;
  if (context.done && !voted) return violation("a stored vote was lost");
  if (!voted && !untouched) return violation("term and vote were not stored atomically");
  return verdict;
}

// Scenario: an offline command stores a file that makes replay skip one message.

bool skip_first_record(MemoryDisk& disk) {
  const InvocationId first{1, 0, 1};
  return skip_offline(disk, data_directory, first, {first, 1}).has_value();
}

/// Creates the state hash log, which skip_offline() requires. Returns false if skip_offline() fails even without
/// faults.
bool prepare_skip(ScenarioState& context) {
  if (!prepare_killed(context)) return false;
  const auto state = load_hard_state(context.disk, data_directory);
  if (!state || !HashLog::open(context.disk, data_directory, state->cluster_id, state->replica_id, 0)) return false;
  MemoryDisk trial = context.disk.copy();
  return skip_first_record(trial);
}

void skip(ScenarioState& context) {
  context.done = skip_first_record(context.disk);
}

Result<std::string> check_skip(const ScenarioState& context, MemoryDisk& left) {
  auto verdict = check_restart(left, context.expected);
  if (!verdict || !context.done) return verdict;
  const auto skips = LOCKSTEP_TRY(read_skips(left, data_directory));
  if (skips.all.empty()) return violation("skip_offline() succeeded, but the skip was lost");
  return verdict;
}

// Scenario: after a journal truncation, the state hashes stored for the discarded batches are overwritten.

constexpr std::uint64_t kept_entries = 20;
constexpr std::uint64_t stale_entries = 40;
constexpr std::uint64_t new_entries = 70;

HashEntry entry_of(std::uint64_t index, bool stale) {
  HashEntry entry;
  entry.index = index;
  entry.last_seq = index;
  entry.state_root = {index, stale ? 1U : 2U};
  return entry;
}

Result<HashLog> open_hash_log(MemoryDisk& disk, std::uint64_t last_index) {
  return HashLog::open(disk, data_directory, ClusterId{1, 2}, 0, last_index);
}

bool prepare_hash_log(ScenarioState& context) {
  if (!context.disk.make_directory(data_directory)) return false;
  auto log = open_hash_log(context.disk, 0);
  for (std::uint64_t i = 1; i <= stale_entries; ++i)
    if (!log || !log->append(entry_of(i, i > kept_entries))) return false;
  context.entries = context.entries_synced = kept_entries;
  return log->sync().has_value();
}

void follow_hash_log(ScenarioState& context) {
  auto log = open_hash_log(context.disk, kept_entries);
  if (!log) return;
  for (std::uint64_t i = kept_entries + 1; i <= new_entries; ++i) {
    if (!log->append(entry_of(i, false))) return;
    context.entries = i;
    if (i % 10 != 0) continue;
    if (!log->sync()) return;
    context.entries_synced = i;
  }
}

Result<std::string> check_hash_log(const ScenarioState& context, MemoryDisk& left) {
  auto log = open_hash_log(left, context.entries);
  if (!log) return violation("cannot open the hash log: " + log.error().message);
  if (log->last_index() < context.entries_synced) return violation("synced hash log entries were lost");
  // Append the same entries again, as replay would. append() fails if one differs from the stored entry.
  for (std::uint64_t i = 1; i <= context.entries; ++i)
    if (auto appended = log->append(entry_of(i, false)); !appended)
      return violation(fmt::format("entry {}: {}", i, appended.error().message));
  const auto content = read_hash_log(left, data_directory);
  if (!content || content->entries.size() != context.entries)
    return violation("hash log is unreadable or has the wrong number of entries");
  return "consistent";
}

constexpr Scenario table[] = {
    {"journal creation", prepare_nothing, start_only, check_invariants},
    {"segment rollover", prepare_start, make_segments_and_roll, check_invariants},
    {"packing", prepare_packing, pack_and_shrink, check_invariants},
    {"closing", prepare_batches, close, check_invariants},
    {"recovery with preallocated segments", prepare_killed, start_and_append, check_invariants},
    {"recovery with a torn tail", prepare_torn, start_and_append, check_invariants},
    {"truncating a corrupt tail", prepare_ambiguous, accept_tail, check_copy_kept},
    {"local repair", prepare_corrupt, repair, check_repaired},
    {"repair from a peer", prepare_gap, fill, check_filled},
    {"pruning", prepare_long, prune, check_invariants},
    {"storing a vote", prepare_killed, vote, check_vote},
    {"skipping a message", prepare_skip, skip, check_skip},
    {"rewriting the hash log", prepare_hash_log, follow_hash_log, check_hash_log},
};

}  // namespace

bool ScenarioState::start(std::uint64_t seed, const JournalOptions& options) {
  auto started = JournalRun::start(disk, data_directory, expected.history, seed, options);
  if (started) run = std::move(*started);
  return started.has_value();
}

bool ScenarioState::append(int batches) {
  bool kept = true;
  for (int i = 0; kept && i < batches; ++i) kept = run->append_random() && run->settle();
  expected.acknowledged = std::max(expected.acknowledged, run->writer().durable_index());
  return kept;
}

void ScenarioState::run_background_work() {
  for (int i = 0; i < 20; ++i) run->poll();
}

std::span<const Scenario> journal_scenarios() {
  return table;
}

}  // namespace lockstep::faults
