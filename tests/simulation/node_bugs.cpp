// SPDX-License-Identifier: Apache-2.0
#include "tests/simulation/node_bugs.hpp"

#include <string>
#include <vector>

#include "base/audit.hpp"
#include "cluster/read_index.hpp"
#include "cluster/recovery/checkpoint_agreement.hpp"
#include "cluster/recovery/epochs.hpp"
#include "cluster/recovery/judge.hpp"
#include "cluster/recovery/unfence_plan.hpp"
#include "cluster/stored_log.hpp"
#include "journal/testing/memory_disk.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/sequencer/sequencer.hpp"

/// Intercepts a function with the linker's --wrap option: declares the original as real_NAME and begins the wrapper.
/// meson.build defines SYMBOL_NAME as the mangled name. A member function takes its object as the first parameter.
#define LOCKSTEP_WRAP(Return, name, ...)                        \
  Return real_##name(__VA_ARGS__) asm("__real_" SYMBOL_##name); \
  Return wrap_##name(__VA_ARGS__) asm("__wrap_" SYMBOL_##name); \
  Return wrap_##name(__VA_ARGS__)

namespace lockstep::testing {
namespace {

bool injects(NodeBug bug) {
  if (bug != injected_bug) return false;
  ++intercepted_calls;
  return true;
}

MemoryDisk* starting_disk = nullptr;

/// This file is a part of each program that runs simulations as tests.
[[gnu::constructor]] void enable_audits() {
  audits_are_enabled = true;
}

}  // namespace

LOCKSTEP_WRAP(Result<cluster::StoredLog>, read_stored_log, Disk& disk, const std::string& directory,
              const HardState& state, const std::optional<cluster::SnapshotManifest>& snapshot,
              std::uint64_t from_index, std::vector<consensus::Entry> saved) {
  auto stored = real_read_stored_log(disk, directory, state, snapshot, from_index, std::move(saved));
  if (stored && injects(NodeBug::restart_commits_all))
    stored->commit_index = stored->state.first_index - 1 + stored->state.entries.size();
  return stored;
}

LOCKSTEP_WRAP(cluster::AgreementVerdict, note, cluster::CheckpointAgreement* self, consensus::NodeId node,
              const Checkpoint& checkpoint) {
  return injects(NodeBug::ignore_checkpoints) ? cluster::AgreementVerdict{} : real_note(self, node, checkpoint);
}

LOCKSTEP_WRAP(int, work, cluster::ReadIndex* self, std::int64_t now_ns, const consensus::Status& status,
              const consensus::Membership& members, consensus::Index executed, const cluster::ReadIndex::Ask& ask) {
  if (!injects(NodeBug::skip_leadership_check)) return real_work(self, now_ns, status, members, executed, ask);
  const auto fake_reply = [self](consensus::NodeId voter, const cluster::TermBody& request) {
    self->take_reply(voter, request);
  };
  const int done = real_work(self, now_ns, status, members, executed, fake_reply);
  return done + real_work(self, now_ns, status, members, executed, fake_reply);
}

LOCKSTEP_WRAP(bool, step, Executor* self, const BatchView& batch, bool take_snapshot) {
  // Forget the stored replies before each batch, so that a retry runs again.
  self->sessions().for_each([&](const lockstep::SavedSession& saved) {
    const std::uint64_t number = saved.number;
    SessionTable::Session& session = *self->sessions().find(number);
    if (self->sessions().running() == 0 && injects(NodeBug::skip_deduplication))
      session.oldest = session.replies.size();
  });
  return real_step(self, batch, take_snapshot);
}

LOCKSTEP_WRAP(JournalPosition, position_after, const BatchHeader& batch) {
  JournalPosition position = real_position_after(batch);
  if (injects(NodeBug::drop_timestamps)) position.time_ns = 0;
  return position;
}

LOCKSTEP_WRAP(void, rewind_to, Sequencer* self, const JournalPosition& end) {
  if (!injects(NodeBug::skip_rewind)) real_rewind_to(self, end);
}

LOCKSTEP_WRAP(CrashVerdict, judge, const ClusterEvidence& evidence) {
  ClusterEvidence changed = evidence;
  for (ClusterEvidence::Member& member : changed.members)
    if (member.report && injects(NodeBug::skip_released_batch)) member.report->first_unseen = 0;
  for (ClusterEvidence::Member& member : changed.members)
    if (member.report && injects(NodeBug::excuse_any_member)) member.report->absences = {~NodeSet{0}, 0};

  CrashVerdict verdict = real_judge(changed);
  if (injects(NodeBug::omit_break_of_skip)) verdict.needs_break = false;
  if (verdict.kind == CrashVerdict::Kind::retry && injects(NodeBug::omit_retry)) return {};
  return verdict;
}

LOCKSTEP_WRAP(cluster::Fence::Next, next_step, cluster::Epochs* self, const cluster::Fence& fence,
              cluster::Rejoin rejoin) {
  return real_next_step(self, fence, injects(NodeBug::stay_in_earlier_epoch) ? cluster::Rejoin::unaffected : rejoin);
}

LOCKSTEP_WRAP(Result<UnfencePlan>, plan_unfence, const std::vector<MemberReport>& members, std::uint64_t source,
              const ReportAt& report_at) {
  Result<UnfencePlan> plan = real_plan_unfence(members, source, report_at);
  if (!plan || !plan->needed_break.exists()) return plan;

  if (injects(NodeBug::narrow_break))
    plan->needed_break.equal_seq = std::ranges::max(members, {}, &MemberReport::served_seq).served_seq;
  return plan;
}

LOCKSTEP_WRAP(Result<std::unique_ptr<CrashFile>>, open_crash_file, Disk& disk, const std::string& directory,
              const CrashFile::Start& start) {
  starting_disk = dynamic_cast<MemoryDisk*>(&disk);
  return real_open_crash_file(disk, directory, start);
}

// Erases the evidence without a sync: the old record stays durable, and only reads see the new one.
LOCKSTEP_WRAP(Result<void>, begin_serving, CrashFile* self, bool executes) {
  if (!injects(NodeBug::trust_unsynced_file)) return real_begin_serving(self, executes);
  const std::string path = std::string("/node/") + CrashFile::file_name;
  const auto content = [&] {
    return std::vector(starting_disk->bytes(path).begin(), starting_disk->bytes(path).end());
  };
  const std::vector<std::byte> before = content();
  LOCKSTEP_TRY(real_begin_serving(self, executes));
  alignas(disk_block_bytes) std::byte after[disk_block_bytes];
  std::ranges::copy(content(), after);
  starting_disk->overwrite(path, 0, before);
  const auto file = LOCKSTEP_TRY(OwnedFile::open(*starting_disk, path, OpenMode::write_direct));
  return starting_disk->write(file.id(), 0, after);
}

}  // namespace lockstep::testing
