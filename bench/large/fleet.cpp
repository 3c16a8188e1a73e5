// SPDX-License-Identifier: Apache-2.0
// A device for each key, with one periodic timer. Release 2 adds a field, and gives each device a second timer.
// `fleet-2 time-upgraded SNAPSHOT` prints the CPU time of the batches that do so.
#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <ctime>
#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "fleet_generated.h"
#include "journal/disk/posix_disk.hpp"
#include "replay/core/replay_start.hpp"
#include "runtime/upgrade/state_migration.hpp"

namespace fleet {

using std::chrono::milliseconds;

struct Device {
  static constexpr auto name = "fleet.Device";
  using Accepts = lockstep::Accepts<Report>;
  using Receives = lockstep::Receives<Start, Poll, Inspect>;

  std::uint32_t polls = 0;
  std::uint32_t value = 0;
#if FLEET_RELEASE > 1
  std::uint64_t inspections = 0;

  void upgraded(lockstep::From<1>, lockstep::Context& cx) { cx.every<Inspect>(std::chrono::hours(24)); }
  void on(const Inspect&, lockstep::Context&) { ++inspections; }
#else
  void on(const Inspect&, lockstep::Context&) {}
#endif

  /// The delay spreads the devices' deadlines evenly over the period.
  void on(const Start& m, lockstep::Context& cx) {
    if (m.delay_ms() != 0) {
      cx.after<Start>(milliseconds(m.delay_ms()), m.period_ms(), 0U);
    } else if (m.period_ms() != 0) {
      cx.every<Poll>(milliseconds(m.period_ms()));
    }
  }
  void on(const Poll&, lockstep::Context&) { ++polls; }
  void on(const Report& m, lockstep::Context& cx) {
    value = m.value();
    cx.reply<Reported>(polls, value);
  }
};

struct Installer {
  static constexpr auto name = "fleet.Installer";
  using Accepts = lockstep::Accepts<Install>;
  using Sends = lockstep::Sends<Start>;

  void on(const Install& m, lockstep::Context& cx) {
    const std::uint32_t count = std::min(m.count(), 1000U);
    if (count != m.count()) cx.after<Install>(milliseconds(0), m.first() + count, m.count() - count, m.period_ms());

    for (std::uint64_t key = m.first(); key != m.first() + count; ++key) {
      const auto delay_ms = static_cast<std::uint32_t>(cx.random_below(m.period_ms() + 1));
      cx.send<Start>(lockstep::ref<Device>(key), m.period_ms(), delay_ms);
    }
  }
};

double thread_cpu_ms() {
  timespec now{};
  clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
  return 1e3 * static_cast<double>(now.tv_sec) + static_cast<double>(now.tv_nsec) / 1e6;
}

/// Migrates a snapshot of release 1, and runs empty batches until no actor waits. Prints their number, and the median
/// and the largest CPU time of a batch.
lockstep::Result<void> time_upgraded(const char* snapshot) {
  using namespace lockstep;
  const Application next = application<Device, Installer>().as_release(FLEET_RELEASE);
  PosixDisk disk;
  ReplayStart old = LOCKSTEP_TRY(start_from_snapshot(disk, snapshot));
  Genesis genesis = *old.genesis;
  genesis.application = next.digest();
  MemorySnapshot state = LOCKSTEP_TRY(MemorySnapshot::copy_of(*old.snapshot));
  LOCKSTEP_TRY(migrate_snapshot(state, next, genesis));
  ReplayStart migrated{genesis, LOCKSTEP_TRY(state.reader()), old.position};
  const auto execution = LOCKSTEP_TRY(migrated.execution(next, genesis, {}));

  std::vector<double> times_ms;
  for (BatchHeader batch = batch_at(old.position); execution->queued_upgrades() != 0;) {
    batch.index += 1;
    const double start_ms = thread_cpu_ms();
    execution->pool().add_committed({&batch, {}});
    while (execution->pool().executed_by_all() < batch.index) execution->agent(0).do_work({});
    times_ms.push_back(thread_cpu_ms() - start_ms);
    while (execution->collector().poll()) continue;
  }

  if (times_ms.empty()) return fail(ErrorCode::usage, "no actor waits for upgraded(); run fleet-2");
  std::ranges::sort(times_ms);
  fmt::print("{} {} {}\n", times_ms.size(), times_ms[times_ms.size() / 2], times_ms.back());
  return {};
}

}  // namespace fleet

int main(int argc, char** argv) {
  if (argc != 3 || std::string_view(argv[1]) != "time-upgraded")
    return lockstep::run<fleet::Device, fleet::Installer>(argc, argv, {.release = FLEET_RELEASE});

  const auto timed = fleet::time_upgraded(argv[2]);
  if (!timed) fmt::print(stderr, "{}\n", timed.error().message);
  return timed ? 0 : 1;
}
