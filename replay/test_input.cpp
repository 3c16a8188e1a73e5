// SPDX-License-Identifier: Apache-2.0
#include "replay/test_input.hpp"

#include <fmt/format.h>

#include "journal/repair/skips.hpp"
#include "replay/intercept/stack_filler.hpp"
#include "replay/recorded_roots.hpp"
#include "replay/state/save_snapshot.hpp"
#include "replay/stored_manifest.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/storage/snapshot_agent.hpp"
#include "runtime/upgrade/state_migration.hpp"

namespace lockstep {
namespace {

constexpr std::uint32_t replay_executors = 3;

template <class T>
T or_fail_test(Result<T> result) {
  if (!result) throw TestFailure("lockstep test kit: " + result.error().message);
  return take_value(result);
}

Genesis genesis_of(const Application& application, const TestKitOptions& options) {
  Genesis genesis(options.limits, application.digest(), options.seed);
  or_fail_test(validate(genesis));
  // Use more frequent checkpoints than a node does, so that even a short test compares some intermediate states.
  if (genesis.checkpoint_interval == Limits{}.checkpoint_interval) genesis.checkpoint_interval = 16;
  return genesis;
}

/// Fills each handler's stack with garbage, so that reading an uninitialised variable gives a different result than in
/// the first run.
std::deque<StackFiller> fill_stacks(InlineReplayer& replayer) {
  std::deque<StackFiller> fillers;
  for (std::uint32_t i = 0; i < replay_executors; ++i) fillers.emplace_back(replayer.host(i), garbage_byte);
  return fillers;
}

}  // namespace

TestInput::TestInput(const Application& application, const TestKitOptions& options) : application_(application) {
  if (!options.snapshot.empty()) {
    or_fail_test(open_snapshot(options));
  } else if (options.journal.empty()) {
    journal_.emplace(genesis_of(application, options), application.schema_id(),
                     options.start.time_since_epoch().count());
  } else {
    or_fail_test(open_recorded(options));
  }
}

Result<void> TestInput::open_recorded(const TestKitOptions& options) {
  const std::string& path = options.journal;
  directory_.emplace(LOCKSTEP_TRY(DataDirectory::open(disk_, path, application_)));
  if (directory_->corruption()) return std::unexpected(*directory_->corruption());
  start_ = LOCKSTEP_TRY(find_replay_start(disk_, path, directory_->first().batch));
  if (!start_.genesis) return fail(ErrorCode::incomplete, path + ": the journal is empty");
  LOCKSTEP_TRY(check_application(application_, *start_.genesis, disk_, path));
  if (!options.run_skipped) skips_ = LOCKSTEP_TRY(read_skips(disk_, path)).all;
  reader_.emplace(LOCKSTEP_TRY(JournalReader::open(disk_, path, start_.position.index + 1)));
  journal_.emplace(*start_.genesis, application_.schema_id(), start_.position);
  return {};
}

Result<void> TestInput::open_snapshot(const TestKitOptions& options) {
  if (!options.journal.empty()) return fail(ErrorCode::usage, "set either `snapshot` or `journal`, but not both");
  ReplayStart old = LOCKSTEP_TRY(start_from_snapshot(disk_, options.snapshot));
  const Limits& limits = options.limits == Limits{} ? *old.genesis : options.limits;
  Genesis genesis(limits, application_.digest(), old.genesis->cluster_seed);
  genesis.hash_secret = old.genesis->hash_secret;
  MemorySnapshot state = LOCKSTEP_TRY(MemorySnapshot::copy_of(*old.snapshot));
  const Digest root = LOCKSTEP_TRY(migrate_snapshot(state, application_, genesis)).root;
  if (LOCKSTEP_TRY(migrate_snapshot(*old.snapshot, application_, genesis, nullptr)).root != root)
    return fail(
        ErrorCode::diverged,
        options.snapshot + ": two migrations gave different states; migrate() may depend only on the old value");
  start_.snapshot.emplace(LOCKSTEP_TRY(state.reader()));
  journal_.emplace(genesis, application_.schema_id(), old.position);
  return {};
}

std::string TestInput::save_snapshot(InlineReplayer& live, const std::string& directory) {
  const SnapshotHeader header = snapshot_header_of(live.end(), {}, encode(journal_->genesis()));
  or_fail_test(disk_.make_directory(directory));
  or_fail_test(save_shards(disk_, directory, live.all_executors(), header, application_));
  return directory + "/" + snapshot_name(header.index);
}

std::unique_ptr<InlineReplayer> TestInput::start(InlineReplayer::Options options) {
  options.skips = skips_;
  auto replayer = std::make_unique<InlineReplayer>(application_, journal_->genesis(), options);
  if (start_.snapshot) or_fail_test(replayer->restore(*start_.snapshot));
  return replayer;
}

void TestInput::add_query(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload,
                          Principal principal) {
  queries_.push_back(
      {journal_->size(),
       {.target = to, .message_type = message_type, .stamp_ns = journal_->end().time_ns, .principal = principal},
       {payload.begin(), payload.end()}});
}

void TestInput::require_only_recorded() const {
  if (!directory_) throw TestFailure("lockstep test kit: there is no recorded journal; set TestKitOptions::journal");
  if (journal_->size() != recorded_batches_ || journal_->last_seq() != journal_->end().seq)
    throw TestFailure("lockstep test kit: the recorded journal cannot be used after send() or advance()");
}

Position TestInput::find_recorded(const std::string& position) const {
  require_only_recorded();
  return or_fail_test(directory_->resolve(position));
}

BatchView TestInput::take_recorded() {
  const auto batch = or_fail_test(reader_->next());
  if (!batch) throw TestFailure(fmt::format("lockstep test kit: {} was truncated during the test", directory_->path()));
  if (is_only(*batch, RecordKind::activate))
    throw TestFailure(
        fmt::format("lockstep test kit: batch {} in {} upgrades the application to another release; "
                    "replay only the batches before it",
                    batch->header->index, directory_->path()));
  ++recorded_batches_;
  return journal_->copy(*batch);
}

std::string TestInput::compare_with_recorded(InlineReplayer& live) {
  require_only_recorded();
  RecordedRoots recorded(or_fail_test(read_hash_log(disk_, directory_->path())));
  Result<void> equal;
  if (start_.snapshot) equal = recorded.begin_at(checkpoint_of(start_.snapshot->header()));
  for (const Checkpoint& checkpoint : live.checkpoints())
    if (equal) equal = recorded.compare(checkpoint);
  if (equal) equal = recorded.compare_end(live.end());
  if (!equal) return equal.error().message;
  return recorded.last_equal_batch() > start_.position.index ? ""
                                                             : "the node recorded no hash for the replayed batches";
}

std::string TestInput::compare_with_rerun(InlineReplayer& live) {
  const auto again = start({.executors = replay_executors});
  const auto fillers = fill_stacks(*again);
  for (std::size_t i = 0; i < journal_->size(); ++i) again->run(journal_->batch(i));
  return again->end() == live.end() && again->checkpoints() == live.checkpoints() ? "" : first_difference();
}

/// Replays the journal twice, batch by batch, and describes the first difference.
std::string TestInput::first_difference() {
  const auto one = start({});
  const auto other = start({.executors = replay_executors});
  const StackFiller zeros(one->host(0), 0);
  const auto garbage = fill_stacks(*other);
  for (std::size_t i = 0; i < journal_->size(); ++i) {
    const BatchView batch = journal_->batch(i);
    one->run(batch);
    other->run(batch);
    const Checkpoint a = one->end();
    const Checkpoint b = other->end();
    if (a == b) continue;
    std::string where = fmt::format("the difference appears first in batch {}, {}", batch.header->index,
                                    a.root != b.root ? "in state" : "only in the handlers' output");
    RecordCursor records(batch.payload);
    while (const auto record = records.next()) {
      where += fmt::format(", seq {} {} to key {}", record->header->seq,
                           application_.message_name(record->header->message_type), record->header->key);
    }
    return where;
  }
  return "the differing batch is unknown, because the difference did not recur in two further replays";
}

UntrackedWrite TestInput::trace_write(UntrackedWrite write) {
  const auto again = start({});
  WriteChecker checker(again->host(0), write);
  auto next = queries_.begin();
  // Run the test's input again to find the code that bypassed the write barrier. Keep only the checker's last finding,
  // because earlier writes to the same byte have already been reported.
  for (std::size_t batches = 0; batches <= journal_->size(); ++batches) {
    if (batches != 0) again->run(journal_->batch(batches - 1));
    if (checker.has_finding()) write = *checker.take_finding();
    for (; next != queries_.end() && next->batches == batches; ++next) {
      Delivery query = next->delivery;
      query.payload = next->payload;
      static_cast<void>(again->host(0).reply(query));
      if (checker.has_finding()) write = *checker.take_finding();
    }
  }
  return write;
}

}  // namespace lockstep
