// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/diagnostics/trap_reporter.hpp"

#include <doctest/doctest.h>

namespace lockstep::trap_log_test {

using Lines = std::vector<std::string>;

TrapReport thrown(const char* message, std::string what) {
  return {.kind = TrapKind::exception,
          .seq = 9,
          .actor = "a",
          .address = {.key = 1},
          .message = message,
          .what = std::move(what)};
}

TEST_CASE("the trap log shows a repeated trap once, and later the number of repeats") {
  TrapLog traps(1);
  for (int i = 0; i < 500; ++i) traps.sink(0).on_trap(thrown("M", "no account " + std::to_string(i)));
  traps.sink(0).on_trap(thrown("M", "two\nlines"));
  const std::string prefix = "seq 9 a/1 trap exception in M: uncaught exception: ";
  CHECK(traps.take_lines(0) == Lines{prefix + "no account 0", prefix + "two lines"});
  CHECK(traps.take_lines(TrapLog::group_lifetime_ms - 1).empty());
  CHECK(traps.take_lines(TrapLog::group_lifetime_ms) ==
        Lines{"suppressed 499 traps similar to " + prefix + "no account 0"});
  traps.sink(0).on_trap(thrown("M", "no account 7"));
  CHECK(traps.take_lines(TrapLog::group_lifetime_ms) == Lines{prefix + "no account 7"});
}

TEST_CASE("the trap log names the command that traces the invocation") {
  TrapLog traps(1, "my data");
  TrapReport timer = thrown("Alarm", "late");
  timer.batch = 7;
  timer.shard = 2;
  timer.ordinal = 3;
  timer.has_client = false;
  traps.sink(0).on_trap(timer);

  const std::string line = traps.take_lines(0).at(0);
  CHECK(line.starts_with("invocation 7.2.3 a/1 trap exception in Alarm"));
  CHECK(line.ends_with(" replay trace 7.2.3 --data 'my data'"));
}

TEST_CASE("a trap whose text varies does not hide a trap in another handler") {
  TrapLog traps(1);
  for (std::size_t i = 0; i < 200; ++i) traps.sink(0).on_trap(thrown("Noisy", std::string(i, 'x')));
  traps.sink(0).on_trap(thrown("Rare", "once"));
  const Lines lines = traps.take_lines(0);
  REQUIRE(lines.size() == TrapLog::groups_per_site + 1);
  CHECK(lines.back().ends_with("once"));
}

TEST_CASE("a full trap log counts the traps that it cannot show") {
  TrapLog traps(1);
  for (std::size_t i = 0; i < TrapLog::groups_per_executor + 3; ++i)
    traps.sink(0).on_trap(thrown(std::to_string(i).c_str(), ""));
  CHECK(traps.take_lines(0).size() == TrapLog::groups_per_executor);
  CHECK(traps.take_lines(TrapLog::group_lifetime_ms) == Lines{"suppressed 3 other traps; see lockstep_traps_total"});
}

}  // namespace lockstep::trap_log_test
