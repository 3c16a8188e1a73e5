// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <atomic>
#include <fstream>
#include <random>
#include <set>
#include <string>
#include <type_traits>
#include <utility>

#include "base/testing/results.hpp"
#include "base/testing/skip.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/testing/scratch_directory.hpp"
#include "lockstep/test_kit.hpp"
#include "replay/core/replay_start.hpp"
#include "replay/core/replayer.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/memory/region.hpp"
#include "runtime/storage/snapshot_agent.hpp"
#include "runtime/upgrade/state_copy.hpp"
#include "runtime/upgrade/state_migration.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::migration_test {

using namespace std::chrono_literals;
using namespace testing;

enum Op : std::uint32_t { set_timers, cancel_timer, call_next, grow };

template <class Number, std::uint64_t capacity = default_arena_bytes, std::size_t dial_count = 1>
struct Meter {
  static constexpr auto name = "meter";
  static constexpr std::uint64_t arena_bytes = capacity;
  using Accepts = lockstep::Accepts<Pass>;
  using Receives = lockstep::Receives<Alarm, Bump>;
  using Calls = lockstep::Calls<Call<Bump, Count, 16 * sizeof(Number)>>;

  Number alarms = 0, answers = 0;
  TimerId periodic = TimerId::none;
  Array<Number, dial_count> dials = {};
  Vector<Number> list;

  void on(const Pass& m, Context& cx) {
    if (m.hops() == set_timers) {
      cx.after<Alarm>(90s, 100U);
      periodic = cx.every<Alarm>(60s, 1U);
    }
    if (m.hops() == cancel_timer) cx.cancel(periodic);
    if (m.hops() == call_next) cx.call<Bump>(ref<Meter>(2), 5);
    if (m.hops() == grow) list.resize(m.a(), 7);
  }
  void on(const Alarm& m, Context&) { alarms += static_cast<Number>(m.tag()); }
  void on(const Bump& m, Context& cx) { cx.answer<Count>(m.amount()); }
  void answered(const Bump&, const Count& count, Context&) {
    if (sizeof(Number) == 4) throw std::runtime_error("a bug that the next release fixes");
    answers += static_cast<Number>(count.value());
  }
  void failed(const Bump&, TrapKind, Context&) {}
};
using Old = Meter<std::int32_t>;
using New = Meter<std::int64_t>;
using Small = Meter<std::int32_t, 4096>;

/// A faulty new release of Meter. It lacks the handlers for timers and calls, and its migrate() is nondeterministic.
struct Broken {
  static constexpr auto name = "meter";
  using Accepts = lockstep::Accepts<Pass>;
  using Retires = lockstep::Retires<"answers", "periodic", "dials", "list">;
  static inline std::int32_t runs = 0;
  std::int32_t alarms = 0;
  void on(const Pass&, Context&) {}
  void migrate(From<1>, StateView) { alarms = ++runs; }
};

/// Release 2 has a hook that the test supplies. It receives the number of its calls so far, starting with 1.
template <std::uint32_t Release>
struct Club {
  static constexpr auto name = "club";
  using Accepts = lockstep::Accepts<Pass>;
  static inline void (*hook)(Club&, std::uint64_t call) = nullptr;
  static inline std::uint64_t calls = 0;
  std::uint64_t id = 0;
  Map<std::uint64_t, std::uint64_t> numbers;
  Vector<std::uint64_t> list;
  String motto;

  void on(const Pass& m, Context&) { id = m.a(); }
  void migrate(From<1>, StateView)
    requires(Release == 2)
  {
    calls += 1;
    hook(*this, calls);
  }
};

struct Other {
  static constexpr auto name = "other";
  using Accepts = lockstep::Accepts<Pass>;
  void on(const Pass&, Context&) {}
};

struct Saved {
  /// Returns options that start release 2 from the state after one request.
  template <class A = Old>
  TestKitOptions after(Op op, std::uint64_t count = 0, std::uint32_t max_rounds = 64) {
    TestKit<A> kit({.limits = {.shards = 2, .max_rounds = max_rounds}, .run_deferred = false});
    kit.template send<Pass>(ref<A>(1), std::uint32_t{op}, count, 0U);
    return {.release = 2, .snapshot = kit.save_snapshot(directory.path())};
  }

  ScratchDirectory directory;
};

template <class A>
std::string rejection(const TestKitOptions& options) {
  try {
    const TestKit<A> kit(options);
    return "";
  } catch (const TestFailure& failure) {
    return failure.what();
  }
}

/// Migrates club/1 to club/4 with `hook`, and returns the error. The migration removes the actors between them.
std::string rejection_of_hook(void (*hook)(Club<2>&, std::uint64_t call)) {
  const ScratchDirectory directory;
  TestKit<Club<1>, Other> kit({.limits = {.shards = 1}});
  for (std::uint64_t id = 1; id <= 4; ++id) {
    kit.send<Pass>(ref<Other>(id), 0U, id, 0U);
    kit.send<Pass>(ref<Club<1>>(id), 0U, id, 0U);
  }

  TestKitOptions options{.release = 2, .snapshot = kit.save_snapshot(directory.path())};
  options.retired_actors = {"other"};
  Club<2>::hook = hook;
  Club<2>::calls = 0;
  return rejection<Club<2>>(options);
}

TEST_CASE_FIXTURE(Saved, "timers keep their deadlines and ids through a migration") {
  TestKit<New> kit(after(set_timers));
  kit.advance(89s);
  CHECK(kit.state(ref<New>(1))["alarms"].as<int>() == 1);
  kit.advance(31s);
  kit.send<Pass>(ref<New>(1), std::uint32_t{cancel_timer}, 0U, 0U);
  kit.advance(1h);
  CHECK(kit.state(ref<New>(1))["alarms"].as<int>() == 102);
}

TEST_CASE_FIXTURE(Saved, "a deferred or stuck call completes once after a migration") {
  for (const std::uint32_t max_rounds : {1U, 2U, 64U}) {
    TestKit<New> kit(after(call_next, 0, max_rounds));
    kit.advance(1h);
    CHECK(kit.state(ref<New>(1))["answers"].as<int>() == 5);
  }
}

TEST_CASE_FIXTURE(Saved, "a migration fails if a stored message has no handler or a hook is not deterministic") {
  CHECK(rejection<Broken>(after(set_timers)).contains("meter/1: meter no longer handles the pending timer lockstep."));
  CHECK(rejection<Broken>(after(call_next)).contains("open call of lockstep.testing.Bump"));
  CHECK(rejection<Broken>(after(grow)).contains("meter/1.alarms: "));
}

TEST_CASE("a deterministic migration runs only twice") {
  CHECK(rejection_of_hook([](Club<2>& club, std::uint64_t) { club.numbers[8] = club.id; }) == "");
  CHECK(Club<2>::calls == 8);
}

TEST_CASE("a nondeterministic migration names the first values of the first differing actor") {
  const std::string error = rejection_of_hook([](Club<2>& club, std::uint64_t call) {
    for (std::uint64_t key = 8; key < 100; ++key) club.numbers[key] = club.id == 1 || call <= 4 ? 3 : 17;
  });
  INFO(error);
  CHECK(error.contains("not deterministic"));
  CHECK(error.contains(":\n  club/2.numbers[8]: 3 in one run, 17 in the other\n  club/2.numbers[9]: 3 in"));
  CHECK(error.ends_with("club/2.numbers[13]: 3 in one run, 17 in the other\n  2 other actors differ"));
}

TEST_CASE("a nondeterministic migration shows the place at which two long values differ") {
  const std::string error = rejection_of_hook([](Club<2>& club, std::uint64_t call) {
    if (club.id == 3) club.motto = std::string(5000, 'x') + (call <= 4 ? "first" : "later") + std::string(5000, 'y');
  });
  INFO(error);
  CHECK(error.contains("club/3.motto: "));
  CHECK(error.contains("xfirsty"));
  CHECK(error.contains("xlatery"));
  CHECK(error.ends_with("no other actor differs"));
  CHECK(error.size() < 1000);
}

TEST_CASE("a nondeterministic migration names an actor that differs only outside its values") {
  const std::string error = rejection_of_hook([](Club<2>& club, std::uint64_t call) {
    if (club.id >= 3) club.list.reserve(call <= 4 ? 10 : 1000);
  });
  INFO(error);
  CHECK(error.contains("club/3 differs only in bytes outside its values"));
  CHECK(error.ends_with("1 other actor differs"));
}

TEST_CASE("a nondeterministic migration is compared up to three more times, and fails even if those are equal") {
  const std::string late =
      rejection_of_hook([](Club<2>& club, std::uint64_t call) { club.numbers[8] = call == 5 || call == 20 ? 1 : 0; });
  CHECK_MESSAGE(late.contains("club/4.numbers[8]: 0 in one run, 1 in the other"), late);

  const std::string once =
      rejection_of_hook([](Club<2>& club, std::uint64_t call) { club.numbers[8] = call == 5 ? 1 : 0; });
  CHECK_MESSAGE(once.contains("the actor is unknown, because the difference did not recur"), once);
  CHECK(Club<2>::calls == 20);
}

TEST_CASE_FIXTURE(Saved, "a retired actor type is deleted unless its messages are in transit") {
  TestKitOptions options = after(set_timers);
  options.retired_actors = {"meter"};
  CHECK(rejection<Other>(options) == "");
  options.snapshot = after(call_next, 0, 1).snapshot;
  CHECK(rejection<Other>(options).contains("cannot migrate a shard: meter"));
}

TEST_CASE_FIXTURE(Saved, "limits change with a release if the state fits") {
  TestKit<Old> kit(after<Small>(grow, 800));
  kit.send<Pass>(ref<Old>(1), std::uint32_t{grow}, 8000U, 0U);
  kit.expect_no_reply();

  TestKitOptions options = after(grow, 140'000);
  CHECK(rejection<Small>(options).contains("raise arena_bytes"));
  options.limits = {.shards = 2, .shard_memory_bytes = 1 << 20};
  CHECK(rejection<Old>(options) == "");
  CHECK(rejection<New>(options).contains("raise shard_memory_bytes"));
  options.limits = {.shards = 3, .reply_window = 1};
  CHECK(rejection<Old>(options).contains("shards cannot change"));
  CHECK(rejection<Old>(options).contains("reply_window cannot decrease"));
}

TEST_CASE_FIXTURE(Saved, "a corrupt snapshot is not migrated") {
  const TestKitOptions options = after(grow, 8000);
  std::fstream(options.snapshot).seekp(16'000).put('x');
  CHECK(rejection<New>(options).contains("digest mismatch"));
}

TEST_CASE_FIXTURE(Saved, "state that is handed over in memory equals state that is migrated through files") {
  const auto run = [](Execution& execution, const BatchView& batch) {
    execution.pool().add_committed(batch);
    while (execution.pool().executed_by_all() < batch.header->index) execution.agent(0).do_work({});
    return execution.end(*batch.header);
  };
  PosixDisk disk;
  MessageBuilder builder(256);
  ReplayStart start = must(start_from_snapshot(disk, after(grow, 20'000).snapshot));
  MemoryJournal journal(*start.genesis, 0, start.position);
  auto live = must(start.execution(application<Old>(), *start.genesis, {.sparse_buffers = true}));
  const std::uint64_t session = journal.add_session_open(7, RouteId{1}, 0);
  SnapshotHeader header = snapshot_header_of(run(*live, journal.seal(0)), {}, encode(*start.genesis));
  const Application releases[] = {application<Old>().as_release(1), application<Old>().as_release(2),
                                  application<New>().as_release(3)};
  std::uint64_t count = 20'000;
  for (const std::size_t i : {1U, 2U}) {
    const Genesis genesis(*start.genesis, releases[i].digest());
    StateCopy copy(must(MemorySnapshot::create()));
    MemorySnapshot& state = copy.snapshot();
    CHECK(!state.reader());
    REQUIRE(copy.update(*live, header, releases[i - 1].schema()));
    REQUIRE(save_shards(disk, directory.path(), live->all_executors(), header, releases[i - 1]));
    const std::string path = directory.file(snapshot_name(header.index));
    SnapshotReader file = must(SnapshotReader::open(disk, path));
    SnapshotWriter writer = must(SnapshotWriter::create(disk, directory.path(), header.index));
    REQUIRE(writer.seal(must(migrate_snapshot(file, releases[i], genesis, &writer)), releases[i].schema()));
    REQUIRE(writer.publish());
    const auto copied =
        must(must(start_from_snapshot(disk, path)).execution(releases[i], genesis, {.sparse_buffers = true}));

    REQUIRE(migrate_snapshot(state, releases[i], genesis));
    ReplayStart handover{genesis, must(state.reader()), journal.end()};
    live = must(handover.execution(releases[i], genesis, {.sparse_buffers = true}));
    CHECK(live->sessions().contains(session));
    for (int growth = 0; growth < 2; ++growth) {
      count = count * 2 + 10'000;
      journal.add({ref<Old>(1).address(), message_id<Pass>}, builder.encode<Pass>(std::uint32_t{grow}, count, 0U), 0);
      const BatchView batch = journal.seal(0);
      header = snapshot_header_of(run(*live, batch), {}, encode(genesis));
      CHECK(run(*copied, batch).root == header.root);
    }
    CHECK(live->traps(0).total() == 0);
  }
}

TEST_CASE_FIXTURE(Saved, "a large actor that grows a little is migrated in its place in memory") {
  using Larger = Meter<std::int64_t, 1 << 30, 1000>;
  PosixDisk disk;
  ReplayStart start = must(start_from_snapshot(disk, after<Meter<std::int64_t, 1 << 30>>(grow, 200'000).snapshot));
  const Application next = application<Larger>().as_release(2);
  const Genesis genesis(*start.genesis, next.digest());
  MemorySnapshot state = must(MemorySnapshot::copy_of(*start.snapshot));
  const auto largest = [&] { return std::ranges::max(must(state.reader()).arenas(), {}, &SnapshotArena::image_bytes); };
  const SnapshotArena before = largest();

  CHECK(must(migrate_snapshot(state, next, genesis)).root ==
        must(migrate_snapshot(*start.snapshot, next, genesis, nullptr)).root);
  CHECK(largest().image_bytes > before.image_bytes + 4096);
  CHECK(largest().offset == before.offset);
  ReplayStart handover{genesis, must(state.reader()), start.position};
  CHECK(handover.execution(next, genesis, {.sparse_buffers = true}));
}

/// Pass::a is the new length of the list. The actor stops if it is 0. Release 2 is larger, unless it leaves out the
/// blocks that the list has freed.
template <std::uint32_t Release>
struct Item {
  static constexpr auto name = "item";
  using Accepts = lockstep::Accepts<Pass>;
  static inline std::atomic<std::uint64_t> migrations = 0;
  Vector<std::conditional_t<Release == 1, std::int32_t, std::int64_t>> list;

  void on(const Pass& m, Context& cx) {
    list.resize(m.a(), 7);
    if (m.a() == 0) cx.stop();
  }
  void migrate(From<1>, StateView)
    requires(Release == 2)
  {
    migrations += 1;
  }
};

/// A running release 1 and its copy. Release 2 converts Item, keeps Old as it is and removes Other.
struct LiveUpgrade {
  void send(const Address& actor, std::uint64_t length) {
    journal.add({actor, message_id<Pass>}, builder.encode<Pass>(std::uint32_t{grow}, length, 0U), 0);
  }
  Checkpoint run(Execution& execution) {
    const BatchView batch = journal.seal(0);
    execution.pool().add_committed(batch);
    while (execution.pool().executed_by_all() < batch.header->index) execution.agent(0).do_work({});
    REQUIRE(execution.traps(0).total() == 0);
    return execution.end(*batch.header);
  }
  SnapshotReader save() {
    const SnapshotHeader header = snapshot_header_of(run(*live), {}, encode(*start.genesis));
    REQUIRE(save_shards(disk, directory.path(), live->all_executors(), header, old));
    return must(SnapshotReader::open(disk, directory.file(snapshot_name(header.index))));
  }
  std::unique_ptr<Execution> switch_release() {
    ReplayStart handover{genesis, must(copy.snapshot().reader()), journal.end()};
    return must(handover.execution(next, genesis, {.sparse_buffers = true}));
  }
  std::uint64_t shared_bytes() {
    struct stat status{};
    return ::fstat(copy.snapshot().descriptor(), &status) == 0 ? 512 * static_cast<std::uint64_t>(status.st_blocks)
                                                               : UINT64_MAX;
  }
  std::string first_snapshot() const {
    TestKit<Item<1>, Old, Other> kit({.limits = {.shards = 2}});
    kit.send<Pass>(ref<Other>(1), 0U, 0U, 0U);
    return kit.save_snapshot(directory.path());
  }

  ScratchDirectory directory;
  PosixDisk disk;
  MessageBuilder builder{256};
  const Application old = application<Item<1>, Old, Other>().as_release(1);
  const Application next = application<Item<2>, Old>().as_release(2, {"other"});
  ReplayStart start = must(start_from_snapshot(disk, first_snapshot()));
  const Genesis genesis{*start.genesis, next.digest()};
  MemoryJournal journal{*start.genesis, 0, start.position};
  std::unique_ptr<Execution> live = must(start.execution(old, *start.genesis, {.sparse_buffers = true}));
  StateCopy copy{must(MemorySnapshot::create())};
};

/// Creates, resizes and stops random actors. Returns the changed ones that exist afterwards.
std::set<Address> change_actors(LiveUpgrade& upgrade, std::mt19937_64& random) {
  constexpr std::uint64_t max_lengths[] = {1, 1, 8, 100, 100, 2000, 20'000};
  std::set<Address> changed;
  for (std::uint64_t left = random() % 40; left != 0; --left) {
    const std::uint64_t key = random() % 30;
    const Address actors[] = {ref<Item<1>>(key).address(), ref<Item<1>>(key).address(), ref<Old>(key).address(),
                              ref<Other>(key).address()};
    const Address actor = actors[random() % std::size(actors)];
    const std::uint64_t max_length = max_lengths[random() % std::size(max_lengths)];
    const std::uint64_t length = random() % max_length;
    upgrade.send(actor, length);
    upgrade.run(*upgrade.live);
    changed.insert(actor);
    if (actor == actors[0] && length == 0) changed.erase(actor);
  }
  upgrade.send(ref<Other>(1).address(), 0);
  changed.insert(ref<Other>(1).address());
  return changed;
}

TEST_CASE("a kept copy migrates only the changed actors, and equals a migration of the whole state") {
  for (std::uint64_t seed = 1; seed <= 8; ++seed) {
    INFO("seed ", seed);
    std::mt19937_64 random(seed);
    LiveUpgrade upgrade;
    StateCopy& copy = upgrade.copy;
    for (int round = 0; round < 8; ++round) {
      const std::set<Address> changed = change_actors(upgrade, random);
      SnapshotReader file = upgrade.save();
      const Digest whole = must(measure_migration(file, upgrade.next, upgrade.genesis)).root;
      const auto updated =
          random() % 2 == 0 ? copy.update(file) : copy.update(*upgrade.live, file.header(), file.manifest());
      REQUIRE(updated);
      CHECK(copy.copied_actors() == changed.size());
      Item<2>::migrations = 0;
      const auto order = static_cast<MigrationOrder>(random() % 2);
      CHECK(must(migrate_snapshot(copy.snapshot(), upgrade.next, upgrade.genesis, order)).root == whole);
      CHECK(std::cmp_equal(Item<2>::migrations.load(), std::ranges::count(changed, name_id("item"), &Address::type)));
      REQUIRE(copy.keep_result());
    }
    // The switch hashes each image, and the scrubber also hashes the padding.
    const auto switched = upgrade.switch_release();
    for (std::uint64_t key = 0; key < 30; key += 3) upgrade.send(ref<Item<2>>(key).address(), 100 * key);
    upgrade.run(*switched);
    Scrubber& scrubber = switched->executor(0).get().scrubber();
    scrubber.start(switched->corruption());
    for (int step = 0; step < 50; ++step) scrubber.step(0);
    CHECK(scrubber.corrupt_pages() == 0);
  }
}

TEST_CASE_FIXTURE(LiveUpgrade, "small actors are in shared memory once, and leave it after the switch") {
  std::uint64_t peak_bytes = 0;
  copy.snapshot().set_memory_check([&](std::uint64_t) {
    peak_bytes = std::max(peak_bytes, shared_bytes());
    return Result<void>();
  });
  for (const std::uint64_t stride : {1U, 2U}) {
    for (std::uint64_t key = 0; key < 8000; key += stride) {
      if (key % 1000 == 998) run(*live);
      send(ref<Item<1>>(key).address(), 256);
    }
    SnapshotReader file = save();
    REQUIRE(copy.update(file));
    REQUIRE(migrate_snapshot(copy.snapshot(), next, genesis));
    std::uint64_t state_bytes = 0;
    const MemorySnapshot::View view = must(copy.snapshot().view());
    for (const SnapshotArena& arena : view.arenas) state_bytes += arena.image_bytes;
    CHECK(std::max(peak_bytes, shared_bytes()) < state_bytes + (4U << 20U));
    CHECK(must(measure_migration(file, next, genesis)).memory_bytes > state_bytes + (4U << 20U));
    REQUIRE(copy.keep_result());
  }
  const auto switched = switch_release();
  CHECK(shared_bytes() > 8000 * 2048);
  switched->start_memory_checks();
  for (int step = 0; step < 200; ++step) switched->executor(0).get().scrubber().step(0);
  CHECK(shared_bytes() == 0);
}

TEST_CASE_FIXTURE(LiveUpgrade, "an actor that has grown since the trial must pass the memory check") {
  send(ref<Old>(1).address(), 1);
  SnapshotReader small = save();
  REQUIRE(copy.update(small));
  REQUIRE(migrate_snapshot(copy.snapshot(), next, genesis));
  REQUIRE(copy.keep_result());
  copy.snapshot().set_memory_check([](std::uint64_t) -> Result<void> { return fail(ErrorCode::full, "full"); });
  for (std::uint64_t key = 1; key <= 60; ++key) send(ref<Old>(key).address(), 30'000);
  SnapshotReader large = save();
  CHECK(!copy.update(large));
  CHECK(shared_bytes() < 5U << 20U);
}

TEST_CASE_FIXTURE(LiveUpgrade, "an actor that has run a handler is copied even if its digest is the same") {
  send(ref<Old>(1).address(), 1);
  SnapshotReader file = save();
  REQUIRE(copy.update(file));
  REQUIRE(migrate_snapshot(copy.snapshot(), next, genesis));
  REQUIRE(copy.keep_result());
  live->host(0).find(ref<Old>(1).address())->header().invocations += 1;
  REQUIRE(copy.update(*live, file.header(), file.manifest()));
  CHECK(copy.copied_actors() == 1);
}

TEST_CASE_FIXTURE(Saved, "removed actors leave the tables between them intact in the unpadded copy of 0.4.0") {
  PosixDisk disk;
  const Application next = application<Other>().as_release(2, {"meter"});
  TestKit<Old> kit({.limits = {.shards = 16}});
  for (std::uint64_t key = 0; key < 64; ++key) kit.send<Pass>(ref<Old>(key), std::uint32_t{grow}, 1500 + 100 * key, 0U);
  ReplayStart start = must(start_from_snapshot(disk, kit.save_snapshot(directory.path())));
  SnapshotContents contents = start.snapshot->contents();
  MemorySnapshot state = must(MemorySnapshot::create());
  std::uint64_t end = must(state.allocate(8U << 20U));
  std::uint64_t padded_end = 0;
  int tables_in_padding = 0;
  std::vector<std::byte> image;
  for (SnapshotArena& arena : contents.arenas) {
    REQUIRE(start.snapshot->read_verified_image(arena, image));
    arena.offset = end;
    REQUIRE(state.write(arena.offset, image));
    end += (image.size() + 15) / 16 * 16;
    if (end <= padded_end) tables_in_padding += 1;
    padded_end = arena.offset + MemorySnapshot::padded_bytes(image.size());
  }
  REQUIRE(tables_in_padding > 0);
  REQUIRE(state.seal(contents));
  const Genesis genesis(*start.genesis, next.digest());
  REQUIRE(migrate_snapshot(state, next, genesis, MigrationOrder::backward));
  ReplayStart handover{genesis, must(state.reader()), start.position};
  CHECK(handover.execution(next, genesis, {.sparse_buffers = true}));
}

TEST_CASE_FIXTURE(LiveUpgrade, "an update that needs no memory can be cancelled") {
  std::atomic<bool> is_cancelled = false;
  copy = StateCopy(must(MemorySnapshot::create()), &is_cancelled);
  send(ref<Old>(1).address(), 1);
  SnapshotReader file = save();
  REQUIRE(copy.update(file));
  REQUIRE(migrate_snapshot(copy.snapshot(), next, genesis));
  REQUIRE(copy.keep_result());
  is_cancelled = true;
  CHECK(!copy.update(file));
}

TEST_CASE_FIXTURE(LiveUpgrade, "the measurement stops before a converted actor exceeds the spare memory") {
  send(ref<Item<1>>(1).address(), 16'384);
  SnapshotReader file = save();
  CHECK(measure_migration(file, next, genesis, 400'000));
  const auto measured = measure_migration(file, next, genesis, 100'000);
  REQUIRE(!measured);
  CHECK(measured.error().code == ErrorCode::full);
}

template <bool is_indexed>
struct Note {
  static constexpr auto name = "note";
  using Accepts = lockstep::Accepts<Pass>;
  String text;
  using Indexes = std::conditional_t<is_indexed, lockstep::Indexes<Index<"text", &Note::text>>, lockstep::Indexes<>>;
  void on(const Pass& m, Context&) { text = std::string(m.a(), 'x'); }
};

TEST_CASE_FIXTURE(Saved, "the measurement counts the strings in a new index") {
  PosixDisk disk;
  SnapshotReader file = must(SnapshotReader::open(disk, after<Note<false>>(grow, 100'000).snapshot));
  const auto memory_for = [&](const Application& program) {
    const Application next = program.as_release(2);
    Genesis genesis = must(decode_genesis(encoded_genesis_of(file.header())));
    genesis.application = next.digest();
    return must(measure_migration(file, next, genesis)).memory_bytes;
  };
  CHECK(memory_for(application<Note<true>>()) > memory_for(application<Note<false>>()) + 200'000);
}

/// Returns a figure of /proc/self/smaps_rollup in MiB.
std::uint64_t mapped_mib(std::string_view name) {
  std::ifstream file("/proc/self/smaps_rollup");
  std::string word;
  while (file >> word && word != name) {
  }
  std::uint64_t kib = 0;
  file >> kib;
  return kib >> 10U;
}

bool can_collapse_shared_memory() {
  const Descriptor file(::memfd_create("probe", MFD_CLOEXEC));
  REQUIRE(::ftruncate(file.get(), GrowingBuffer::min_huge_bytes) == 0);
  const GrowingBuffer buffer(*must(SharedMemory::map(file.get(), "probe")), 0, GrowingBuffer::min_huge_bytes);
  return transparent_huge_pages_enabled() && buffer.collapse(0) == 0;
}

TEST_CASE_FIXTURE(Saved, "state that is handed over in memory gets huge pages, and so does its growth") {
  using Large = Meter<std::int64_t, 1 << 30>;
  if (!can_collapse_shared_memory()) return report_skip("the kernel provides no huge pages for shared memory");
  constexpr std::uint64_t count = 3 << 20;  // 24 MiB.
  PosixDisk disk;
  ReplayStart start = must(start_from_snapshot(disk, after<Large>(grow, count).snapshot));
  const MemorySnapshot state = must(MemorySnapshot::copy_of(*start.snapshot));
  ReplayStart handover{start.genesis, must(state.reader()), start.position};
  const auto live = must(handover.execution(application<Large>(), *start.genesis, {.sparse_buffers = true}));
  Scrubber& scrubber = live->executor(0).get().scrubber();
  scrubber.start(live->corruption());
  for (int step = 0; step < 200; ++step) scrubber.step(0);
  CHECK(mapped_mib("ShmemPmdMapped:") >= 20);
  CHECK(scrubber.corrupt_pages() == 0);

  const std::uint64_t private_mib = mapped_mib("AnonHugePages:");
  MessageBuilder builder(256);
  MemoryJournal journal(*start.genesis, 0, start.position);
  journal.add({ref<Large>(1).address(), message_id<Pass>}, builder.encode<Pass>(std::uint32_t{grow}, count + 1, 0U), 0);
  const BatchView batch = journal.seal(0);
  live->pool().add_committed(batch);
  while (live->pool().executed_by_all() < batch.header->index) live->agent(0).do_work({});
  CHECK(live->traps(0).total() == 0);
  CHECK(mapped_mib("ShmemPmdMapped:") >= 20);
  CHECK(mapped_mib("AnonHugePages:") >= private_mib + 12);
}

}  // namespace lockstep::migration_test
