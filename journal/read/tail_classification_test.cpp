// SPDX-License-Identifier: Apache-2.0
#include "journal/read/tail_classification.hpp"

#include <doctest/doctest.h>

namespace lockstep::tail_classification_test {

// Block 5 is the first invalid block, and up to four blocks can be in flight.
constexpr TailEvidence unacknowledged{.bad_block = 5, .max_inflight = 4, .highest_durable = 4, .highest_block = 8};

TEST_CASE("a journal's tail is never classified as corrupt without evidence that it was durable") {
  TailEvidence row = unacknowledged;
  CHECK(classify_tail(row) == TailClass::clean);
  row.data_follows = true;
  CHECK(classify_tail(row) == TailClass::torn);
  row.garbage = true;
  CHECK(classify_tail(row) == TailClass::ambiguous);
  row.garbage = false;
  row.short_file = true;
  CHECK(classify_tail(row) == TailClass::ambiguous);
  row.data_follows = false;
  CHECK(classify_tail(row) == TailClass::ambiguous);
}

TEST_CASE("any evidence that the invalid block was durable makes the tail corrupt") {
  for (int proof = 0; proof < 4; ++proof) {
    for (int looks = 0; looks < 8; ++looks) {
      TailEvidence row = unacknowledged;
      row.garbage = (looks & 1) != 0;
      row.short_file = (looks & 2) != 0;
      row.data_follows = (looks & 4) != 0;
      if (proof == 0) row.highest_durable = 5;
      if (proof == 1) row.highest_block = 9;
      if (proof == 2) row.later_segment_has_blocks = true;
      if (proof == 3) row.hard_state_covers = true;
      CHECK(classify_tail(row) == TailClass::corrupt);
    }
  }
}

TEST_CASE("a journal problem is described in one line with file, offset, block, batch, severity and evidence") {
  const Finding finding{"seg-1.jnl", 8192, 2, 17, TailClass::torn, "part of the block header was never written"};
  CHECK(describe(finding) ==
        "seg-1.jnl: offset 8192, block 2, batch 17: torn: part of the block header was never written");
}

}  // namespace lockstep::tail_classification_test
