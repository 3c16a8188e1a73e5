// SPDX-License-Identifier: Apache-2.0

/// Each case runs several successive processes on one directory with random faults: I/O errors, short, lost or
/// misdirected writes, a full disk, bit rot, unreadable sectors, power cuts and kills. The disk also reorders and
/// stalls completions.
///
/// Crashes and reported errors must lose no acknowledged batch. Silent corruption may make recovery fail. Recovery may
/// also mistake corruption of the last few batches for a torn write and discard them.

#include <fmt/format.h>

#include <algorithm>
#include <cerrno>

#include "journal/testing/journal_run.hpp"
#include "journal/write/recovery.hpp"
#include "tests/faults/campaign.hpp"

namespace {

using namespace lockstep;
using namespace lockstep::faults;

constexpr int runs_per_case = 6;

class RandomCase {
 public:
  explicit RandomCase(std::uint64_t seed) : random_(seed), disk_(seed), reports_all_faults_(chance(2)) {}

  Result<std::string> run();

 private:
  [[nodiscard]] bool chance(std::uint64_t one_in) { return random_() % one_in == 0; }
  void plan_faults();
  void run_workload(JournalRun& run);
  void stop_process(std::unique_ptr<JournalRun> run);
  void flip_random_bit();
  [[nodiscard]] Result<std::string> restart_unreadable();

  std::mt19937_64 random_;
  MemoryDisk disk_;
  bool reports_all_faults_;  ///< If true, no silent corruption is injected.
  bool packs_ = chance(2);   ///< If true, the test appends small batches and uses the `packed_journal` options.
  Expectations expected_;
  std::uint64_t provably_durable_ = 0;  ///< Recovery must detect silent corruption of batches up to this index.
  bool silent_fault_ = false;           ///< The latest run corrupted data without the disk reporting an error.
};

void RandomCase::plan_faults() {
  disk_.shuffle_completions();
  silent_fault_ = false;
  const auto at = [&] { return 1 + random_() % 60; };
  switch (random_() % (reports_all_faults_ ? 6 : 8)) {
    case 0:
      return disk_.fail_at(at(), DiskFault::error, EIO);
    case 1:
      return disk_.fail_at(at(), DiskFault::error, ENOSPC);
    case 2:
      return disk_.fail_at(at(), DiskFault::short_write, EIO);
    case 3:
      return disk_.fail_at(at(), DiskFault::power_cut, EIO);
    case 4:
      return disk_.set_free_bytes(random_() % (4 * min_segment_bytes));
    case 6:
      silent_fault_ = true;
      return disk_.fail_at(at(), DiskFault::lost_write, 0);
    case 7:
      silent_fault_ = true;
      return disk_.fail_at(at(), DiskFault::misdirected_write, 0);
    default:
      return;
  }
}

void RandomCase::run_workload(JournalRun& run) {
  const int iterations = static_cast<int>(random_() % 60);
  for (int iteration = 0; iteration < iterations && !run.writer().failure(); ++iteration) {
    disk_.complete_only(chance(6) ? random_() % 3 : UINT64_MAX);
    if (!chance(3) && run.writer().can_append()) packs_ ? run.append_small() : run.append_random();
    if (chance(12)) run.advance(2'000'000);
    run.poll();
  }
  disk_.complete_only(UINT64_MAX);
  if (chance(3)) run.settle();
  if (chance(4) && run.writer().close()) static_cast<void>(run.writer().shrink());
}

void RandomCase::stop_process(std::unique_ptr<JournalRun> run) {
  const std::uint64_t durable = run->writer().durable_index();
  expected_.acknowledged = std::max(expected_.acknowledged, durable);
  // Exclude the last max_inflight batches: recovery may be unable to distinguish corruption there from a torn write.
  provably_durable_ = durable - std::min<std::uint64_t>(durable, small_journal.max_inflight);
  const bool loses_power = disk_.faults().dead() || chance(2);
  if (!loses_power) {
    run.reset();
    disk_ = disk_.copy();
    return;
  }
  MemoryDisk left = disk_.after_power_cut(random_());
  run.reset();
  disk_ = std::move(left);
}

void RandomCase::flip_random_bit() {
  const auto names = disk_.list(data_directory);
  if (!names || names->empty()) return;
  const std::string path = data_directory + "/" + (*names)[random_() % names->size()];
  const std::size_t bytes = disk_.bytes(path).size();
  if (bytes == 0) return;
  disk_.flip_bit(path, random_() % (bytes * 8));
  silent_fault_ = true;
}

/// Runs recovery with a read error injected. It must keep the durable batches, or fail without changing any file.
Result<std::string> RandomCase::restart_unreadable() {
  const auto names = disk_.list(data_directory);
  if (!names || names->empty()) return "nothing to read";
  MemoryDisk faulty = disk_.copy();
  const std::string path = data_directory + "/" + (*names)[random_() % names->size()];
  const std::size_t bytes = faulty.bytes(path).size();
  if (chance(2)) {
    faulty.faults().at_read(1 + random_() % 20);
  } else if (bytes > 0) {
    faulty.make_unreadable(path, random_() % bytes);
  }
  const auto recovered = recover(faulty, {.directory = data_directory, .seed = 1 + random_() % 1000});
  if (!recovered) {
    if (!faulty.has_files_of(disk_))
      return fail(ErrorCode::diverged, "recovery modified files before failing on a read error");
    return "rejected";
  }
  if (recovered->position.index < provably_durable_)
    return fail(ErrorCode::diverged, fmt::format("recovery ignored a read error and returned {} of {} batches",
                                                 recovered->position.index, provably_durable_));
  return "read";
}

Result<std::string> RandomCase::run() {
  std::string verdict = "untouched";
  for (int run_number = 0; run_number < runs_per_case; ++run_number) {
    plan_faults();
    auto run =
        JournalRun::start(disk_, data_directory, expected_.history, random_(), packs_ ? packed_journal : small_journal);
    if (run) {
      run_workload(**run);
      stop_process(std::move(*run));
    } else if (disk_.faults().dead()) {
      disk_ = disk_.after_power_cut(random_());
    } else {
      disk_ = disk_.copy();
    }
    if (!reports_all_faults_ && chance(5)) flip_random_bit();
    if (!silent_fault_) LOCKSTEP_TRY(restart_unreadable());
    Expectations expected = expected_;
    expected.acknowledged =
        silent_fault_ ? std::min(provably_durable_, expected_.acknowledged) : expected_.acknowledged;
    expected.may_reject = silent_fault_;
    // The check runs recovery, which modifies the disk. Use a copy, so that the next run must recover by itself.
    MemoryDisk scratch = disk_.copy();
    auto outcome = check_restart(scratch, expected);
    if (!outcome) return fail(outcome.error().code, fmt::format("run {}: {}", run_number + 1, outcome.error().message));
    verdict = *outcome;
    if (verdict.starts_with("rejected")) return verdict;
    if (silent_fault_) {
      // Silent corruption may have removed the last batches undetectably, so do not expect them in later runs.
      const auto kept = recover(scratch = disk_.copy(), {.directory = data_directory, .seed = 77});
      if (kept) expected_.acknowledged = std::min(expected_.acknowledged, kept->position.index);
    }
  }
  return verdict;
}

}  // namespace

int main(int argc, char** argv) {
  Campaign campaign(
      "Restarts a journal repeatedly on a disk with random reported and silent faults. Acknowledged batches must "
      "not\nbe lost silently, and recovery must succeed after crashes and reported errors.",
      argc, argv);
  const std::uint64_t cases = campaign.is_long() ? 60'000 : 1'500;
  campaign.expect(cases);
  for (std::uint64_t i = 0; i < cases; ++i)
    campaign.run([&] { return RandomCase(campaign.seed() * 1'000'003 + i).run(); });
  return campaign.finish();
}
