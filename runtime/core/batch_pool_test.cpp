// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/batch_pool.hpp"

#include <doctest/doctest.h>

#include <algorithm>

#include "runtime/core/placement.hpp"

namespace lockstep::batch_pool_test {

TEST_CASE("an executor is assigned its own messages and all control records, also in a full or reused buffer") {
  BatchPool pool({.slabs = 2, .max_batch_bytes = 4096, .executors = 3, .shards = 7});
  for (std::uint64_t index = 1; index <= 5; ++index) {
    std::vector<RecordHeader> records(64);
    std::vector<std::uint32_t> expected[3];
    for (std::uint32_t i = 0; i < records.size(); ++i) {
      const bool is_control = i % index == 0;
      records[i] = {.kind = is_control ? RecordKind::session_open : RecordKind::message, .actor_type = 9, .key = i};
      for (std::uint32_t executor = 0; executor < 3; ++executor)
        if (is_control || executor_of(home_of({9, 0, i}, 7).shard, 3) == executor) expected[executor].push_back(64 * i);
    }
    BatchHeader header;
    header.index = index;
    header.payload_bytes = 4096;
    pool.add_committed({&header, std::as_bytes(std::span(records))});
    for (std::uint32_t executor = 0; executor < 3; ++executor)
      CHECK(std::ranges::equal(pool.records_for(index, executor).value(), expected[executor]));
  }
}

}  // namespace lockstep::batch_pool_test
