// SPDX-License-Identifier: Apache-2.0
#include "runtime/storage/snapshot_schedule.hpp"

#include <algorithm>
#include <iterator>

namespace lockstep {
namespace {

/// Installing a snapshot discards a member's journal and older snapshots. Keeping them is worth this much time.
constexpr std::uint64_t own_history_ns = 10'000'000'000;

/// Estimates the time to read, verify and execute a range of the journal.
std::uint64_t replay_cost_ns(const JournalWork& from, const JournalWork& to) {
  constexpr std::uint64_t ns_per_batch = 4'000;
  constexpr std::uint64_t bytes_per_ns = 4;
  return to.executed_ns - from.executed_ns + (to.batch - from.batch) * ns_per_batch +
         (to.record_bytes - from.record_bytes) / bytes_per_ns;
}

/// Estimates the time that a peer needs to receive, store and execute a range of the journal.
std::uint64_t catch_up_cost_ns(const JournalWork& from, const JournalWork& to) {
  constexpr std::uint64_t ns_per_batch = 20'000;
  constexpr std::uint64_t ns_per_byte = 4;
  return replay_cost_ns(from, to) + (to.batch - from.batch) * ns_per_batch +
         (to.record_bytes - from.record_bytes) * ns_per_byte;
}

}  // namespace

void SnapshotSchedule::update(const JournalWork& work, std::uint64_t state_bytes) {
  constexpr std::uint64_t sample_interval_ns = 50'000'000;
  work_ = work;
  state_bytes_ = state_bytes;
  if (catch_up_cost_ns(samples_.back(), work_) < sample_interval_ns) return;
  samples_.push_back(work_);
  while (catch_up_cost_ns(samples_[1], work_) > 2 * install_ns() + own_history_ns) samples_.pop_front();
}

/// Returns the size to which the intervals between snapshots are proportional. It ignores the growth of a large state
/// since the newest snapshot, because a state that grows as fast as the journal would postpone the next one forever.
std::uint64_t SnapshotSchedule::interval_scale_bytes() const {
  constexpr std::uint64_t large_state_bytes = 256U << 20U;
  return std::min(state_bytes_, std::max(snapshot_bytes_, large_state_bytes));
}

bool SnapshotSchedule::is_replay_too_long() const {
  constexpr std::uint64_t snapshot_ns_per_byte = 4;  // To copy, write and verify.
  constexpr std::uint64_t least_gain = 10;           // Keeps snapshots to a tenth of the work.
  if (triggers_.every_replay_ns == 0) return false;
  return replay_cost_ns(covered_, work_) >=
         std::max(triggers_.every_replay_ns, least_gain * snapshot_ns_per_byte * interval_scale_bytes());
}

std::uint64_t SnapshotSchedule::every_bytes() const {
  return triggers_.every_bytes.value_or(std::max<std::uint64_t>(1U << 30U, interval_scale_bytes()));
}

bool SnapshotSchedule::is_journal_too_large(std::uint64_t retained_bytes, std::uint64_t affordable_bytes) const {
  const std::uint64_t batches = work_.batch - covered_.batch;
  const std::uint64_t record_bytes = work_.record_bytes - covered_.record_bytes;
  if (record_bytes >= every_bytes()) return true;
  // An entry has 104 bytes, so the entries take at most 26 MiB or a tenth of the state's size.
  if (triggers_.keeps_log_entries && batches >= std::max<std::uint64_t>(1U << 18U, interval_scale_bytes() / 1024))
    return true;
  // Padding matters only for the disk: the journal since the second newest snapshot cannot be pruned.
  const std::uint64_t disk_bytes = record_bytes + batches * triggers_.batch_overhead_bytes;
  const std::uint64_t least_bytes =
      triggers_.every_bytes.value_or(std::max<std::uint64_t>(16U << 20U, interval_scale_bytes()));
  return disk_bytes >= std::min(std::max(retained_bytes / 2, least_bytes), affordable_bytes);
}

/// Estimates the time that a peer needs to download, verify and load a snapshot.
std::uint64_t SnapshotSchedule::install_ns() const {
  constexpr std::uint64_t reopening_ns = 1'000'000'000;
  constexpr std::uint64_t ns_per_byte = 6;
  return reopening_ns + ns_per_byte * state_bytes_;
}

/// Returns about the first batch from which catching up costs at most `cost_ns`, or 0 if all known batches do.
std::uint64_t SnapshotSchedule::first_batch_within(std::uint64_t cost_ns) const {
  const auto is_beyond = [&](const JournalWork& sample) { return catch_up_cost_ns(sample, work_) > cost_ns; };
  const auto end = std::ranges::partition_point(samples_, is_beyond);
  return end == samples_.begin() ? 0 : std::prev(end)->batch + 1;
}

std::uint64_t SnapshotSchedule::catch_up_index() const {
  // A new member has no history to lose. It gets the snapshot if the log lacks batch 1.
  const std::uint64_t for_new_member = first_batch_within(install_ns()) != 0 ? 2 : 0;
  return std::max(for_new_member, first_batch_within(install_ns() + own_history_ns));
}

std::uint64_t SnapshotSchedule::far_behind_index() const {
  return triggers_.is_automatic() ? first_batch_within(2 * install_ns()) : 0;
}

}  // namespace lockstep
