// SPDX-License-Identifier: Apache-2.0

/// Interrupts each journal procedure (scenarios.hpp) at every disk operation with a power cut, an I/O error, a short
/// write or a full disk. After a power cut, the next two recoveries are interrupted as well.

#include <fmt/format.h>

#include <cerrno>

#include "journal/write/recovery.hpp"
#include "tests/faults/campaign.hpp"
#include "tests/faults/scenarios.hpp"

namespace {

using namespace lockstep;
using namespace lockstep::faults;

constexpr std::uint64_t disk_seed = 11;
constexpr std::uint64_t start_operations = 24;  ///< Roughly the most disk operations that one recovery performs.

/// A disk fault to inject partway through a scenario.
struct Interruption {
  const char* name;
  DiskFault fault;
  int error;
  bool loses_power;  ///< If true, a power cut follows the fault, so unsynced data may be lost.
};
constexpr Interruption interruptions[] = {
    {"a power cut", DiskFault::power_cut, EIO, true},
    {"an error", DiskFault::error, EIO, false},
    {"an error, then a power cut", DiskFault::error, EIO, true},
    {"a short write", DiskFault::short_write, EIO, false},
    {"a full disk", DiskFault::error, ENOSPC, false},
    {"a full disk, then a power cut", DiskFault::error, ENOSPC, true},
};

/// Runs a scenario with a fault at operation `nth`, or without a fault if `nth` is 0.
std::unique_ptr<ScenarioState> run_until(const Scenario& scenario, const Interruption& end, std::uint64_t nth) {
  auto context = std::make_unique<ScenarioState>(disk_seed);
  if (!scenario.prepare(*context)) return nullptr;
  if (nth != 0) context->disk.fail_at(nth, end.fault, end.error);
  scenario.act(*context);
  if (context->run)
    context->expected.acknowledged = std::max(context->expected.acknowledged, context->run->writer().durable_index());
  return context;
}

/// Stops the simulated process and returns the resulting disk state.
MemoryDisk disk_after(ScenarioState& context, const Interruption& end, std::uint64_t seed) {
  MemoryDisk left = end.loses_power ? context.disk.after_power_cut(seed) : context.disk.copy();
  context.run.reset();
  return left;
}

std::unexpected<Error> with_context(const Scenario& scenario, const Interruption& end, std::uint64_t nth,
                                    const Error& error) {
  return fail(error.code,
              fmt::format("{}, interrupted by {} at operation {}: {}", scenario.name, end.name, nth, error.message));
}

/// Returns the number of disk operations in a fault-free run.
std::uint64_t operations_of(const Scenario& scenario) {
  ScenarioState context(disk_seed);
  if (!scenario.prepare(context)) return 0;
  const std::uint64_t before = context.disk.operations();
  scenario.act(context);
  return context.disk.operations() - before;
}

void interrupt_each_operation(Campaign& campaign, const Scenario& scenario, const Interruption& end,
                              std::uint64_t operations) {
  const std::uint64_t outcomes = !end.loses_power ? 1 : campaign.is_long() ? 64 : 4;
  for (std::uint64_t nth = 1; nth <= operations; ++nth)
    for (std::uint64_t outcome = 0; outcome < outcomes; ++outcome)
      campaign.run([&]() -> Result<std::string> {
        const auto context = run_until(scenario, end, nth);
        if (!context) return fail(ErrorCode::io, "test setup failed");
        MemoryDisk left = disk_after(*context, end, campaign.random_of(campaign.next_case())());
        auto verdict = scenario.check(*context, left);
        if (!verdict) return with_context(scenario, end, nth, verdict.error());
        return verdict;
      });
}

/// Cuts the power during the scenario and again during each of the next two recoveries.
void interrupt_recoveries(Campaign& campaign, const Scenario& scenario, std::uint64_t operations) {
  const std::uint64_t stride = campaign.is_long() ? 1 : 11;
  for (std::uint64_t nth = 1; nth <= operations; ++nth)
    for (std::uint64_t start = 1 + (nth + campaign.seed()) % stride; start <= start_operations; start += stride)
      campaign.run([&]() -> Result<std::string> {
        std::mt19937_64 random = campaign.random_of(campaign.next_case());
        const auto context = run_until(scenario, interruptions[0], nth);
        if (!context) return fail(ErrorCode::io, "test setup failed");
        MemoryDisk left = disk_after(*context, interruptions[0], random());
        for (const std::uint64_t cut : {start, 1 + random() % start_operations}) {
          left.fail_at(cut, DiskFault::power_cut, EIO);
          static_cast<void>(
              recover(left, {.directory = data_directory, .accept_tail = context->expected.accept_tail, .seed = cut}));
          left = left.after_power_cut(random());
        }
        auto verdict = scenario.check(*context, left);
        if (!verdict) return with_context(scenario, interruptions[0], nth, verdict.error());
        return verdict;
      });
}

}  // namespace

int main(int argc, char** argv) {
  Campaign campaign(
      "Interrupts each journal procedure at every disk operation with a power cut, I/O error, short write or full "
      "disk,\nand also interrupts recovery. All acknowledged batches must be recovered automatically.",
      argc, argv);
  for (const auto scenarios : {journal_scenarios(), snapshot_scenarios()})
    for (const Scenario& scenario : scenarios) {
      const std::uint64_t operations = operations_of(scenario);
      if (operations == 0) {
        fmt::print(stderr, "{}: test setup failed, or the scenario performed no disk operations\n", scenario.name);
        return 1;
      }
      for (const Interruption& end : interruptions) interrupt_each_operation(campaign, scenario, end, operations);
      interrupt_recoveries(campaign, scenario, operations);
    }
  return campaign.finish();
}
