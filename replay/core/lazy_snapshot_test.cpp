// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <chrono>
#include <map>
#include <random>
#include <string>

#include "base/testing/results.hpp"
#include "replay/core/replayer.hpp"
#include "replay/testing/tally_history.hpp"

namespace lockstep::lazy_snapshot_test {

using testing::Alarm;
using testing::Do;
using testing::Tally;
using testing::TallyHistory;

/// Has a string key, and reaches other actors inside a handler.
struct Guest {
  static constexpr auto name = "guest";
  using Keys = StringKeys<>;
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Alarm>;
  enum Op : std::uint32_t { arrive, invoke, invoke_and_throw, read, await_session, set_many_timers, leave, count };

  std::uint64_t total = 0;

  void on(const Do& m, Transaction& tx) {
    const auto other = ref<Guest>(std::to_string(m.a()));
    ++total;
    if (m.op() == invoke || m.op() == invoke_and_throw) tx.invoke<Alarm>(other, m.a());
    if (m.op() == invoke_and_throw) throw std::runtime_error("injected failure");
    if (m.op() == read) total += tx.read(other, [](const Guest& guest) { return guest.total; }).value_or(77);
    if (m.op() == await_session) tx.at_session_end<Alarm>(1U);
    if (m.op() == leave) tx.stop();
    if (m.op() != set_many_timers) return;
    // The slots span pages, and the earliest timer can be in any of them.
    for (std::uint64_t i = 0; i != 120; ++i) tx.after<Alarm>(std::chrono::seconds(i == m.a() ? 20 : 9999), i);
  }
  void on(const Alarm& m, Context& cx) { total = total * 31 + m.tag() + cx.seq(); }
};

struct History {
  explicit History(const Application& of) : program(of) {}

  static Genesis genesis(const Application& of) {
    Genesis result({.shards = 4}, of.digest());
    result.checkpoint_interval = 1;
    return result;
  }
  void send(const Address& to, std::uint64_t op, std::uint64_t a) {
    MessageBuilder builder(4096);
    journal.add({to, message_id<Do>, Requester::of_session(session), ++request},
                builder.encode<Do>(static_cast<std::uint32_t>(op), a, 0U, ""), now_ns);
  }
  void replace_session() {
    journal.add_session_close(session, RouteId::none, now_ns);
    session = journal.add_session_open(1, route_id(1, 0, 1), now_ns);
    request = 0;
  }
  void seal() {
    journal.seal(now_ns);
    now_ns += 1'000'000'000;
  }
  DataDirectory write(const std::set<std::uint64_t>& snapshots) {
    REQUIRE(testing::write_data_directory(disk, "data", program, journal, snapshots));
    return must(DataDirectory::open(disk, "data"));
  }

  const Application& program;
  MemoryJournal journal{genesis(program), program.schema_id(), 0};
  std::int64_t now_ns = 0;
  std::uint64_t session = journal.add_session_open(1, route_id(1, 0, 1), 0);
  std::uint64_t request = 0;
  MemoryDisk disk;
};

Address guest(std::uint64_t number) {
  return ref<Guest>(std::to_string(number)).address();
}

std::map<Address, Digest> digests_of(Replayer& replayer) {
  std::map<Address, Digest> digests;
  replayer.for_each_actor([&](const ActorSummary& actor) {
    REQUIRE(digests.emplace(actor.address, actor.digest).second);
    REQUIRE(arena_digest(must(replayer.image(actor.address))) == actor.digest);
  });
  return digests;
}

void flip_bit_of(MemoryDisk& disk, std::uint64_t batch, const Address& actor) {
  const std::string path = "data/" + snapshot_name(batch);
  const auto actors = must(StoredActors::open(must(SnapshotReader::open(disk, path))));
  const std::uint64_t at =
      actors.reader().arenas()[actors.find(actor).value()].offset + sizeof(ArenaHeader) + sizeof(ActorHeader);
  const std::byte flipped = disk.bytes(path)[at] ^ std::byte{4};
  disk.overwrite(path, at, {&flipped, 1});
}

TEST_CASE("a replay that loads actors on demand equals one from the first batch") {
  for (std::uint64_t seed = 1; seed <= 8; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    const bool has_guests = seed % 2 == 0;
    History history(has_guests ? application<Guest>() : application<Tally, testing::Purse>());
    for (int step = 1; step <= 400; ++step) {
      const std::uint64_t key = random() % 120;
      const std::uint64_t op = random() % Guest::count;
      history.send(has_guests ? guest(key) : ref<Tally>(key).address(), op, has_guests ? random() % 120 : 1 + key % 20);
      if (random() % 30 == 0) history.replace_session();
      if (step % 4 == 0) history.seal();
    }
    const std::set<std::uint64_t> snapshots{30, 55, 80, 95, 101};
    const DataDirectory directory = history.write(snapshots);
    const auto whole = must(Replayer::open(directory, history.program, 0));
    REQUIRE(whole->run_through(UINT64_MAX));
    for (const std::uint64_t start : snapshots) {
      const auto lazy = must(Replayer::open(directory, history.program, start,
                                            {.executors = has_guests ? 1U : 3U, .stop_at_mismatch = true}));
      REQUIRE(lazy->start().batch == start);
      REQUIRE(lazy->run_through(UINT64_MAX));
      CHECK(lazy->hashes() == whole->hashes());
      CHECK(digests_of(*lazy) == digests_of(*whole));
      const std::string copy = "copy" + std::to_string(start);
      REQUIRE(history.disk.make_directory(copy));
      REQUIRE(save_snapshot(*lazy, copy));
      CHECK(must(read_snapshot_summary(history.disk, copy + "/" + snapshot_name(101))).digest ==
            must(read_snapshot_summary(history.disk, "data/" + snapshot_name(101))).digest);
    }
  }
}

TEST_CASE_FIXTURE(TallyHistory, "a replay loads an actor only for its message or its due timer") {
  for (std::uint64_t key = 0; key != 50; ++key) add(key, Tally::arm, key == 40 ? 15 : 1000);
  seal();
  batch(7, Tally::add, 1);
  tick(6);
  const DataDirectory directory = write({2});
  flip_bit_of(disk, 2, ref<Tally>(8).address());
  const auto replayer = must(Replayer::open(directory, program, 2, {.stop_at_mismatch = true}));
  const HostHandle host = replayer->execution().host(0);
  CHECK(host.actor_count() == 0);
  REQUIRE(replayer->run_through(3));
  CHECK(must(replayer->state(ref<Tally>(9).address())));
  CHECK(host.actor_count() == 1);
  REQUIRE(replayer->run_through(UINT64_MAX));
  CHECK(host.actor_count() == 3);  // The timer's handler sends a message.
  CHECK(replayer->verify()->verdict == Verification::Verdict::equal);
  check_error(replayer->image(ref<Tally>(8).address()), ErrorCode::corrupt, "tally/8 does not match its hash");
}

TEST_CASE_FIXTURE(TallyHistory, "an actor with more open calls than timer slots can be loaded") {
  using testing::Purse;
  send<Purse, testing::Deposit>(1, 0U, 100);
  for (int call = 0; call != 10; ++call) send<Purse, Do>(1, 0U, 2U, 1U, "");
  seal();
  const DataDirectory directory = write({2});
  const auto replayer = must(Replayer::open(directory, program, 2));
  const auto& header =
      frame_at<ActorHeader>(must(replayer->image(ref<Purse>(1).address())).subspan(sizeof(ArenaHeader)));
  CHECK(header.open_calls > header.timer_capacity);
}

TEST_CASE_FIXTURE(TallyHistory, "the structure check rejects an image that is listed under another key") {
  batch(1, Tally::add, 1);
  write({2});
  auto snapshot = must(SnapshotReader::open(disk, "data/" + snapshot_name(2)));
  SnapshotArena entry = snapshot.arenas().back();
  std::vector<std::byte> image;
  REQUIRE(snapshot.read_verified_image(entry, image));
  entry.actor_key = 2;
  check_error(must(StructureCheck::of(snapshot, nullptr)).check(entry, image), ErrorCode::corrupt, "another address");
}

TEST_CASE_FIXTURE(TallyHistory, "a replay starts before a snapshot whose table of contents does not give its root") {
  batch(1, Tally::add, 1);
  const DataDirectory directory = write({2});
  REQUIRE(must(Replayer::open(directory, program, 2))->start().batch == 2);
  const std::string path = "data/" + snapshot_name(2);
  SnapshotHeader header = must(read_snapshot_summary(disk, path)).header;
  SnapshotFooter footer;
  const std::uint64_t footer_at = header.total_bytes - disk_block_bytes;
  const auto file = must(OwnedFile::open(disk, path, OpenMode::read));
  REQUIRE(disk.read(file.id(), footer_at, std::as_writable_bytes(std::span(&footer, 1))));
  header.root.low ^= 1U;
  header.checksum = page_checksum(header);
  footer.header_checksum = header.checksum;
  footer.checksum = page_checksum(footer);
  disk.overwrite(path, 0, object_bytes(header));
  disk.overwrite(path, footer_at, object_bytes(footer));
  REQUIRE(SnapshotReader::open(disk, path));
  CHECK(must(Replayer::open(directory, program, 2))->start().batch == 0);
  check_error(Replayer::open(directory, program, 2, {.snapshot_file = path}), ErrorCode::corrupt, "state hash");
}

TEST_CASE("a damaged actor ends a replay, however the replay reaches it") {
  using Reach = void (*)(History&);
  for (const Reach reach : std::initializer_list<Reach>{
           [](History& history) { history.send(guest(1), Guest::arrive, 0); },
           [](History& history) { history.send(guest(2), Guest::invoke, 1); },
           [](History& history) { history.send(guest(2), Guest::read, 1); },
           [](History& history) { history.replace_session(); },
           [](History& history) { history.now_ns += 30'000'000'000; },
           [](History& history) {
             history.journal.add_resolve(guest(1), 1, control::Resolution::discard, history.now_ns);
           },
           [](History& history) {
             for (std::uint64_t key = 2; key != 30; ++key) history.send(guest(key), Guest::leave, 0);
           }}) {
    History history(application<Guest>());
    for (std::uint64_t key = 2; key != 30; ++key) history.send(guest(key), Guest::arrive, 0);
    history.send(guest(1), Guest::await_session, 0);
    history.send(guest(1), Guest::set_many_timers, 119);
    history.seal();
    history.seal();
    reach(history);
    history.seal();
    const DataDirectory directory = history.write({2});
    flip_bit_of(history.disk, 2, guest(1));
    const auto replayer = must(Replayer::open(directory, history.program, 2));
    REQUIRE(replayer->run_through(3));
    check_error(replayer->run_through(4), ErrorCode::corrupt, "does not match its hash");
    CHECK(replayer->has_damaged_actor());
    CHECK(must(Replayer::open(directory, history.program, 2, {.loads_all_actors = true}))->start().batch == 0);
  }
}

}  // namespace lockstep::lazy_snapshot_test
