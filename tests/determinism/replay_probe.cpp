// SPDX-License-Identifier: Apache-2.0

/// Replays a bank journal and prints the final hashes. compilers.sh compares the output across compilers and
/// optimisation levels.
///
///     replay_probe DIR EXECUTORS one|dedicated      prints: batches seq root effects chain

#include <fmt/format.h>

#include <charconv>
#include <cstdio>
#include <string_view>

#include "journal/disk/posix_disk.hpp"
#include "replay/core/replay.hpp"

#ifdef PROBE_PARTICLES  // For floats.sh.
#include "particles.hpp"
using ProbedActor = particles::Cloud;
#else
#include "bank.hpp"
using ProbedActor = bank::Branch;
#endif

namespace {

using namespace lockstep;

Result<ReplayResult> replay(const char* directory, std::uint32_t executors, bool own_threads) {
  PosixDisk disk;
  const auto genesis = LOCKSTEP_TRY(read_genesis(disk, directory));
  if (!genesis) return fail(ErrorCode::incomplete, "the journal is empty");
  const Application& actors = application<ProbedActor>();
  if (genesis->application != actors.digest())
    return fail(ErrorCode::incompatible, "actor layout differs from the build that wrote the journal");
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory));
  Execution execution(actors, *genesis, {.executors = executors, .max_batch_bytes = 2U << 20});
  SystemClock clock;
  ReplaySettings options;
  options.own_threads = own_threads;
  return replay_journal(reader, execution, clock, options);
}

}  // namespace

int main(int argc, char** argv) {
  std::uint32_t executors = 0;
  const std::string_view count = argc == 4 ? argv[2] : "";
  const std::string_view layout = argc == 4 ? argv[3] : "";
  std::from_chars(count.data(), count.data() + count.size(), executors);
  if (executors == 0 || (layout != "one" && layout != "dedicated")) {
    std::fputs("usage: replay_probe DIR EXECUTORS one|dedicated\n", stderr);
    return 2;
  }
  const auto run = replay(argv[1], executors, layout == "dedicated");
  if (!run) {
    fmt::print(stderr, "replay_probe: {}\n", run.error().message);
    return 1;
  }
  fmt::print("{} {} {} {} {}\n", run->last.index, run->end.seq, run->final_state.root.hex(),
             run->final_state.effects.hex(), run->final_state.chain.hex());
  return 0;
}
