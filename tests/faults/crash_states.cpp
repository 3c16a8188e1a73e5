// SPDX-License-Identifier: Apache-2.0

/// Simulates a power cut with up to four journal writes in flight. Each unsynced piece (a 4 KiB sector or 512 bytes) is
/// kept or lost independently. Tests all combinations if there are few pieces, otherwise a random sample.

#include <fmt/format.h>

#include <bit>

#include "journal/testing/journal_run.hpp"
#include "tests/faults/campaign.hpp"

namespace {

using namespace lockstep;
using namespace lockstep::faults;

/// The writes that precede the power cut.
struct Scenario {
  const char* name;
  std::vector<std::uint32_t> before;  ///< Size of the single record in each batch that is already durable.
  bool idle;  ///< If true, the writer idles long enough to record on disk that the `before` batches are durable.
  std::vector<std::uint32_t> in_flight;  ///< Record sizes of the in-flight batches.
  std::size_t completed;                 ///< Number of disk operations that may complete before the disk stalls.
  std::size_t schema_bytes;
};

constexpr std::uint32_t one_sector = 1000;
constexpr std::uint32_t two_sectors = 4060;  // Too large to share a sector with the batch header.
constexpr std::uint32_t four_sectors = 12000;
/// Record size used to fill up a `small_journal` segment.
constexpr std::uint32_t rest_of_segment = 12 << 10;

const Scenario scenarios[] = {
    {"first batch of a journal", {}, false, {one_sector}, 0, 0},
    {"four one-sector batches in a new journal", {}, false, {one_sector, one_sector, one_sector, one_sector}, 0, 0},
    {"four two-sector batches", {one_sector}, false, {two_sectors, two_sectors, two_sectors, two_sectors}, 0, 0},
    {"mixed sizes after idling", {one_sector, two_sectors}, true, {two_sectors, one_sector, four_sectors, 0}, 0, 0},
    {"four four-sector batches", {two_sectors}, false, {four_sectors, four_sectors, four_sectors, four_sectors}, 0, 0},
    {"half written, none synced", {one_sector}, false, {two_sectors, two_sectors, two_sectors, two_sectors}, 2, 0},
    {"after a SCHEMA block", {}, false, {two_sectors, one_sector, two_sectors}, 0, 5000},
    {"ticks", {0}, false, {0, 0, 0, 0}, 0, 0},
    {"power cut while closing a segment",
     {four_sectors, four_sectors, rest_of_segment, one_sector},
     false,
     {one_sector, four_sectors},
     0,
     0},
    {"first batches of the second segment",
     {four_sectors, four_sectors, rest_of_segment, rest_of_segment},
     false,
     {two_sectors, two_sectors, one_sector},
     0,
     0},
};

struct State {
  State() = default;
  State(const State&) = delete;
  State& operator=(const State&) = delete;
  ~State() { disk.complete_only(UINT64_MAX); }  // Unstall the disk: ~JournalWriter waits for in-flight writes.

  MemoryDisk disk{1};
  Expectations expected;
  std::unique_ptr<JournalRun> run;
};

OwnedBatch batch_of(BatchMaker& maker, std::uint32_t bytes) {
  return bytes == 0 ? maker.make({}) : maker.make({bytes});
}

/// Runs the scenario up to the power cut.
Result<std::unique_ptr<State>> prepare(const Scenario& scenario) {
  auto state = std::make_unique<State>();
  const std::vector<std::byte> schema(scenario.schema_bytes, std::byte{7});
  state->run =
      LOCKSTEP_TRY(JournalRun::start(state->disk, data_directory, state->expected.history, 1, small_journal, schema));
  for (int i = 0; i < 10; ++i) state->run->poll();  // Give the writer time to preallocate segment files.
  for (const std::uint32_t bytes : scenario.before)
    if (!state->run->append(batch_of(state->run->maker(), bytes)) || !state->run->settle())
      return fail(ErrorCode::io, "test setup failed");
  if (scenario.idle) state->run->advance(10'000'000);
  for (int i = 0; i < 5; ++i) state->run->poll();
  state->disk.complete_only(0);
  for (const std::uint32_t bytes : scenario.in_flight) state->run->append(batch_of(state->run->maker(), bytes));
  if (scenario.completed > 0) {
    state->disk.complete_only(scenario.completed);
    state->run->poll();
  }
  state->expected.acknowledged = state->run->writer().durable_index();
  return state;
}

struct Granularity {
  std::size_t piece_bytes;
  std::uint64_t max_states_short;  ///< Maximum combinations of kept and lost sectors to test with --short.
  std::uint64_t max_states_long;
};
constexpr Granularity granularities[] = {{disk_block_bytes, 4'096, 65'536}, {device_piece_bytes, 5'200, 131'072}};

void run_states(Campaign& campaign, const State& state, const Granularity& pieces) {
  const std::size_t unsynced_pieces = state.disk.unsynced_pieces(pieces.piece_bytes);
  const std::uint64_t max_states = campaign.is_long() ? pieces.max_states_long : pieces.max_states_short;
  const bool all = unsynced_pieces < 64 && std::uint64_t{1} << unsynced_pieces <= max_states;
  const std::uint64_t states = all ? std::uint64_t{1} << unsynced_pieces : max_states;
  for (std::uint64_t subset = 0; subset < states; ++subset) {
    campaign.run([&]() -> Result<std::string> {
      std::mt19937_64 random = campaign.random_of(campaign.next_case());
      const Survival drawn = draw_survivors(random);
      const auto survives = [&](std::size_t n) { return all ? (subset >> n & 1) != 0 : drawn(n); };
      MemoryDisk after = state.disk.after_power_cut(survives, pieces.piece_bytes);
      Expectations expected = state.expected;
      expected.thorough = subset % (campaign.is_long() ? 4 : 16) == 0;
      return check_restart(after, expected);
    });
  }
}

}  // namespace

int main(int argc, char** argv) {
  Campaign campaign(
      "Simulates a power cut with up to four journal writes in flight, keeping subsets of their sectors and "
      "512-byte\npieces. Recovery must succeed, keep all acknowledged batches and accept no invalid batch.",
      argc, argv);
  std::vector<std::unique_ptr<State>> states;
  std::uint64_t cases = 0;
  for (const Scenario& scenario : scenarios) {
    auto state = prepare(scenario);
    if (!state) {
      fmt::print(stderr, "{}: {}\n", scenario.name, state.error().message);
      return 1;
    }
    states.push_back(std::move(*state));
    for (const Granularity& pieces : granularities) {
      const std::size_t unsynced_pieces = states.back()->disk.unsynced_pieces(pieces.piece_bytes);
      const std::uint64_t max_states = campaign.is_long() ? pieces.max_states_long : pieces.max_states_short;
      cases += unsynced_pieces < 40 ? std::min(std::uint64_t{1} << unsynced_pieces, max_states) : max_states;
    }
  }
  campaign.expect(cases);
  for (const auto& state : states)
    for (const Granularity& pieces : granularities) run_states(campaign, *state, pieces);
  return campaign.finish();
}
