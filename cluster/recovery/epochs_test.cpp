// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/epochs.hpp"

#include <doctest/doctest.h>

namespace lockstep::cluster::epochs_test {

TEST_CASE("a member fetches the state of a new epoch, unless it holds released results or the break is unrelated") {
  HistoryBreak last_break{50, 150, 70};
  Fence fence{.batch = 64, .equal_batch = 55};
  HardState state;
  std::uint64_t served_batch = 0;
  Rejoin expected = Rejoin::unaffected;

  SUBCASE("it has released nothing") {
    expected = Rejoin::fetches;
  }
  SUBCASE("it has noticed the difference only after the break") {
    fence.batch = 80;
    expected = Rejoin::fetches;
  }
  SUBCASE("it has released results in the range") {
    served_batch = 64;
    expected = Rejoin::keeps_state;
  }
  SUBCASE("the break overrules a majority that had those results too") {
    served_batch = fence.compared_batch = 64;
    expected = Rejoin::keeps_state;
  }
  SUBCASE("a majority had the results that it has released before the range") {
    fence.equal_batch = 40;
    served_batch = fence.compared_batch = 45;
    expected = Rejoin::fetches;
  }
  SUBCASE("it has lost the state of those results") {
    served_batch = 64;
    fence.cause = Fence::Cause::replay;
    expected = Rejoin::fetches;
  }
  SUBCASE("it has released results after the range") {
    served_batch = 71;
  }
  SUBCASE("it diverged before the range") {
    fence = {.batch = 50, .equal_batch = 40};
  }
  SUBCASE("a majority has confirmed it in the new epoch") {
    fence = {.batch = 80, .equal_batch = 71};
  }
  SUBCASE("it has a snapshot of the new epoch") {
    state.snapshot_index = 71;
  }
  SUBCASE("it has resumed with that break") {
    state.confirmed_break = last_break;
  }
  SUBCASE("the history has no break") {
    last_break = {};
  }
  CHECK(rejoin_after(last_break, fence, state, served_batch) == expected);
}

}  // namespace lockstep::cluster::epochs_test
