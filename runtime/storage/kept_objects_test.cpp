// SPDX-License-Identifier: Apache-2.0
#include "runtime/storage/kept_objects.hpp"

#include <doctest/doctest.h>

#include "base/testing/results.hpp"
#include "journal/testing/golden.hpp"
#include "journal/testing/memory_disk.hpp"
#include "lockstep/actor.hpp"
#include "runtime/apply/execution.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::kept_objects_test {

using namespace testing;

std::int64_t surcharge = 0;
std::int64_t loading_error = 0;
std::int64_t last_total = 0;

/// Has no result and a constant checksum, so no hash covers it.
struct Meter {
  using Saved = std::int64_t;
  using Changes = lockstep::Changes<Bump>;

  explicit Meter(const Saved& saved) : total(saved + loading_error) {}
  void save(Saved& saved) const { saved = total; }
  void apply(const Bump& bump) { total += bump.amount() + surcharge; }
  [[nodiscard]] std::uint64_t checksum() const { return 0; }

  std::int64_t total;
};

struct Taxi {
  static constexpr auto name = "taxi";
  using Accepts = lockstep::Accepts<Bump>;

  Hosted<Meter> meter;

  void on(const Bump& bump, Context& cx) {
    meter.apply(cx, bump);
    last_total = meter->total;
    if (bump.amount() < 0) cx.refuse<Count>(0);
  }
};

/// A process that has run one request with a surcharge.
struct Process {
  explicit Process(std::int64_t first_surcharge) {
    run(journal.batch(0));
    surcharge = first_surcharge;
    bump(10);
    surcharge = 0;
  }

  std::int64_t bump(std::int64_t amount) {
    journal.add({.target = ref<Taxi>(1).address(), .message_type = message_id<Bump>}, object_bytes(Bump(amount)), 1);
    run(journal.seal(1));
    return last_total;
  }
  void run(const BatchView& batch) {
    execution.pool().add_committed(batch);
    while (execution.pool().executed_by_all() < batch.header->index) execution.agent(0).do_work({});
    state.batch = batch.header->index;
    state.root = {1, 2};
  }
  std::string restore(Disk& disk) { return restore_objects(disk, "/node", execution, state); }

  MemoryJournal journal{{Limits{.shards = 1}, application<Taxi>().digest()}, application<Taxi>().schema_id(), 1};
  Execution execution{application<Taxi>(), journal.genesis(), {}};
  Checkpoint state;
};

MemoryDisk disk_after_stop() {
  MemoryDisk disk;
  REQUIRE(disk.make_directory("/node"));
  Process stopped(1);
  REQUIRE(keep_objects(disk, "/node", stopped.execution, stopped.state));
  return disk;
}

TEST_CASE("a kept object replaces one that differs, also in later rebuilds") {
  MemoryDisk disk = disk_after_stop();
  CHECK(Process(1).restore(disk) == "");

  Process next(2);
  CHECK(next.restore(disk).contains("meter.saved is 11, but 12 after a rebuild"));
  CHECK(next.bump(100) == 111);
  next.bump(-1);
  CHECK(next.bump(1000) == 1111);
  CHECK(next.execution.check_rebuilds());
}

TEST_CASE("a kept object that cannot be loaded faithfully is a divergence") {
  MemoryDisk disk = disk_after_stop();
  Process next(2);
  loading_error = 1;
  CHECK(next.restore(disk) == "");
  loading_error = 0;
  CHECK_FALSE(next.execution.check_rebuilds());
}

TEST_CASE("the file of kept objects matches the golden file, and any damage to it is found") {
  MemoryDisk disk = disk_after_stop();
  const std::string path = "/node/" + kept_objects_name(must(list_kept_objects(disk, "/node")).at(0));
  const std::vector<std::byte> bytes = disk.content(path);
  CHECK(dump(bytes) == golden("runtime/storage/golden/kept_objects.txt", bytes));

  const auto read = [&] { return read_kept_objects(disk, path, [](const auto&...) { return Result<void>(); }); };
  REQUIRE(read());
  for (std::size_t at = 0; at < bytes.size(); ++at) {
    CAPTURE(at);
    disk.put(path, bytes);
    disk.flip_bit(path, 8 * at);
    CHECK_FALSE(read());
    disk.put(path, std::vector(bytes.data(), bytes.data() + at));
    CHECK_FALSE(read());
  }
}

}  // namespace lockstep::kept_objects_test
