// SPDX-License-Identifier: Apache-2.0
// Tests the total limit on stored replies, on the production executor.
#include "runtime/executor/sessions/reply_store.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <map>
#include <random>
#include <string>
#include <utility>
#include <vector>

#include "lockstep/wire.hpp"
#include "runtime/core/principals.hpp"
#include "runtime/testing/drifting_replica.hpp"
#include "runtime/testing/replier.hpp"
#include "runtime/testing/session_table_fixture.hpp"
#include "runtime/testing/snapshot_fixture.hpp"

namespace lockstep::reply_store_test {

using namespace testing;
using wire::WireError;
using Frame = DriftingReplica::Frame;

constexpr std::int64_t window_ns = 1'000'000'000;
constexpr Limits small_limits{.shards = 4,
                              .max_rounds = 2,
                              .message_bytes = 16'384,
                              .handler_effects = 4,
                              .handler_write_bytes = 65'536,
                              .idempotency_window_ms = 1000,
                              .reply_bytes = 256U << 10U};

std::ptrdiff_t rejections(const DriftingReplica& replica, WireError error) {
  return std::ranges::count_if(replica.frames(), [&](const Frame& frame) {
    return frame.outcome == Outcome::rejected && frame.detail == std::to_underlying(error);
  });
}

/// Clients with sessions and with keys, which retry, and which seldom acknowledge. The busy shards change over time.
/// Every request of a session has its own label, and every key has the label 0.
template <class A>
class RandomClients {
 public:
  static constexpr std::size_t max_sessions = 6;

  RandomClients(const Limits& limits, std::uint64_t seed) : load_(limits), random_(seed) {
    while (clients_.size() < max_sessions) clients_.push_back({load_.open_session_of(any_principal())});
    for (int batch = 0; batch < 60; ++batch) {
      if (seed % 2 != 0) load_.set_user_reply_kib(static_cast<std::uint32_t>(batch % 4 * 24));
      if (batch % 10 == 0) actors_ = {below(32), 1 + below(2) * below(32)};
      for (std::uint64_t i = below(8) == 0 ? 0 : below(40); i != 0; --i) step();
      load_.seal();
      load_.advance(static_cast<std::int64_t>(below(20) == 0 ? window_ns : below(window_ns / 10)));
    }
  }
  [[nodiscard]] const MemoryJournal& journal() const { return load_.journal(); }

 private:
  using Request = typename ReplierJournal<A>::Request;
  struct Client {
    std::uint64_t session = 0;
    std::uint64_t next = 1;
    std::uint64_t ack_below = 1;
  };

  std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  Principal any_principal() { return below(2) * first_user + below(2); }
  RouteId new_route() { return route_id(1, 0, ++connections_); }

  void step() {
    load_.advance(static_cast<std::int64_t>(below(1000)));
    Client& client = clients_[below(clients_.size())];
    const std::uint64_t action = below(200);
    if (action == 0) {
      load_.close_session(client.session);
      client = {load_.open_session_of(any_principal(), new_route())};
    } else if (action < 4) {
      load_.open_session_of(any_principal(), new_route(), client.session);
    } else if (action < 10) {
      client.ack_below += below(client.next - client.ack_below + 1);
    } else if (action < 60 && !sent_.empty()) {
      Request retry = sent_[sent_.size() - 1 - below(std::min<std::size_t>(sent_.size(), 4U << below(7)))];
      retry.route = new_route();
      if (below(8) == 0) retry.actor = below(32), retry.label = 0;  // A faulty client changes the target.
      load_.add(retry);
    } else {
      load_.add(sent_.emplace_back(new_request(client)));
    }
  }
  Request new_request(Client& client) {
    constexpr std::uint64_t size_bounds[] = {1, 16, 300, 4200, 4200, 12'000};
    Request request{.request = sent_.size(),
                    .actor = actors_.first + below(actors_.second),
                    .reply_bytes = below(size_bounds[below(std::size(size_bounds))]),
                    .hops = static_cast<std::uint32_t>(below(2) * below(12)),
                    .principal = any_principal(),
                    .route = new_route()};
    if (below(3) == 0) return request;
    request.requester = Requester::of_session(client.session);
    request.request = client.next++;
    request.ack_distance = static_cast<std::uint32_t>(request.request - client.ack_below);
    request.label = 1 + sent_.size();
    return request;
  }

  ReplierJournal<A> load_;
  std::mt19937_64 random_;
  std::vector<Client> clients_;
  std::vector<Request> sent_;
  std::pair<std::uint64_t, std::uint64_t> actors_;  // The first key and the number of the busy actors.
  std::uint32_t connections_ = 1;
};

/// Returns the size of the stored replies in the snapshot that would be largest.
std::uint64_t peak_saved_bytes(const DriftingReplica& replica, std::size_t sessions) {
  std::uint64_t peak = 0;
  for (const auto& [batch, shards] : replica.states()) {
    std::uint64_t bytes = 0;
    for (const auto& shard : shards) bytes += shard.tables_bytes - sizeof(TablesHeader);
    peak = std::max(peak, bytes);
  }
  return peak - sessions * sizeof(SavedSession);
}

TEST_CASE_TEMPLATE("admission, eviction and expiry depend on neither the executors nor a restore", A, Replier,
                   Forwarder) {
  std::map<WireError, std::ptrdiff_t> rejected;
  std::uint64_t waits = 0;
  for (std::uint64_t seed = 1; seed <= 6; ++seed) {
    CAPTURE(seed);
    Limits limits = small_limits;
    limits.shards = 4 + seed % 4;
    limits.reply_bytes = 65'536U << seed % 3;
    limits.session_reply_bytes = seed % 2 == 0 ? 0 : 20'000;
    limits.shard_send_bytes = seed % 5 < 2 ? 1 : 4096;
    const RandomClients<A> clients(limits, seed);
    DriftingReplica one(application<A>(), clients.journal(), {});
    one.run();
    CHECK(peak_saved_bytes(one, clients.max_sessions) <= limits.reply_bytes);
    CHECK(std::ranges::all_of(one.runs(), [](const auto& runs) { return runs.first == 0 || runs.second == 1; }));
    for (const WireError error : {WireError::reply_lost, WireError::window, WireError::overload})
      rejected[error] += rejections(one, error);
    for (const std::uint32_t executors : {2U, 3U, 4U}) {
      CAPTURE(executors);
      DriftingReplica several(application<A>(), clients.journal(), {.executors = executors, .seed = seed});
      several.run();
      REQUIRE(several.first_difference_from(one) == 0);
      CHECK(several.frames() == one.frames());
      waits += several.waits();
    }
    check_restores(application<A>(), clients.journal(), one, seed % 2 == 0 ? 1 : 7);
  }
  for (const auto& [error, count] : rejected) CHECK(count > 0);
  CHECK(waits > 0);
}

TEST_CASE("a node with a full store continues from a snapshot file with any number of executors") {
  Limits limits = small_limits;
  limits.checkpoint_interval = 1;
  limits.reply_bytes = 128U << 10U;
  const RandomClients<Forwarder> clients(limits, 1);
  const MemoryJournal& journal = clients.journal();
  SnapshotFixture::Layout layout{
      .executors = 2, .application = &application<Forwarder>(), .genesis = journal.genesis()};
  MemoryDisk disk = data_directory();
  SnapshotFixture original(layout, disk);
  for (std::size_t i = 0; i < journal.size(); ++i) {
    if (i % 12 == 7) original.request_snapshot();
    original.run(journal.batch(i));
  }
  original.settle();
  REQUIRE(original.files().size() == 5);
  for (const auto& [index, bytes] : original.files()) {
    layout.from = index;
    CAPTURE(layout.from);
    layout.executors = 1 + layout.executors % 4;
    MemoryDisk copy = data_directory();
    copy.put(SnapshotFixture::directory + "/" + snapshot_name(index), bytes);
    SnapshotFixture restored(layout, copy);
    for (std::size_t i = index; i < journal.size(); ++i) restored.run(journal.batch(i));
    restored.settle();
    CHECK(restored.end() == original.end());
  }
}

TEST_CASE("stored replies of any size stay within reply_bytes, and the request of a lost reply never runs again") {
  for (const bool has_keys : {false, true}) {
    for (const std::uint64_t bytes : {0U, 1U, 70U, 4000U, 4100U, 16'000U}) {
      for (const std::uint32_t shards : {1U, 16U}) {
        CAPTURE(has_keys);
        CAPTURE(bytes);
        CAPTURE(shards);
        Limits limits = small_limits;
        limits.shards = shards;
        ReplierJournal<Replier> load(limits);
        const std::uint64_t session = load.open_session();
        const std::uint64_t requests = 2 * limits.reply_bytes / (bytes + 200);
        for (std::uint64_t i = 0; i < 2 * requests; ++i) {
          const auto request = static_cast<std::uint32_t>(1 + i % requests);
          load.add({has_keys ? Requester::of_key(0) : Requester::of_session(session), request, request, request % 64,
                    bytes, 0, request});
          if (i % (requests / 4) == 0) load.seal();
        }
        load.seal();
        DriftingReplica replica(application<Replier>(), load.journal(), {.executors = std::min(shards, 2U)});
        replica.run();
        CHECK(peak_saved_bytes(replica, 1) <= limits.reply_bytes);
        CHECK(replica.frames().size() == 1 + 2 * requests);
        CHECK(std::ranges::all_of(replica.runs(), [](const auto& runs) { return runs.second == 1; }));
        const bool may_be_lost = bytes > (has_keys ? ReplyStore::max_small_reply_bytes : 1000);
        const WireError expected = may_be_lost ? WireError::reply_lost
                                   : has_keys  ? WireError::window
                                               : WireError::overload;
        CHECK(rejections(replica, expected) > 0);
      }
    }
  }
}

TEST_CASE("a principal or a session that floods the shards leaves room for other clients in each") {
  for (const bool has_keys : {false, true}) {
    for (const std::uint64_t bytes : {1U, 4000U}) {
      for (const std::uint32_t per_batch : {10U, 10'000U}) {
        CAPTURE(has_keys);
        CAPTURE(bytes);
        CAPTURE(per_batch);
        Limits limits = small_limits;
        limits.reply_bytes = 512U << 10U;
        ReplierJournal<Replier> load(limits);
        const Requester flooder = has_keys ? Requester::of_key(0) : Requester::of_session(load.open_session());
        const std::uint64_t other = load.open_session();
        for (std::uint32_t request = 1; request < limits.reply_bytes / (bytes + 130); ++request) {
          load.add({flooder, request, request, request % 64, bytes});
          if (request % (bytes == 1 ? 20 * per_batch : per_batch) == 0) load.seal();
        }
        load.seal();
        for (std::uint32_t shard = 0; shard < limits.shards; ++shard) {
          const std::uint64_t actor = load.actor_in(shard);
          load.add({.requester = Requester::of_key(4),
                    .request = shard,
                    .actor = actor,
                    .reply_bytes = 1,
                    .label = 1,
                    .principal = 2});
          load.add({.requester = Requester::of_session(other),
                    .request = 1 + shard,
                    .actor = actor,
                    .reply_bytes = 1,
                    .label = 2});
          load.seal();
        }
        DriftingReplica replica(application<Replier>(), load.journal(), {});
        replica.run();
        auto runs = replica.runs();
        CHECK(runs[1] == limits.shards);
        CHECK(runs[2] == limits.shards);
        CHECK(peak_saved_bytes(replica, 0) > limits.reply_bytes / 3);
      }
    }
  }
}

constexpr Principal service = 1;
constexpr Principal user = first_user;

/// Lets principals claim memory in a store of the default size. The oracle is the record of what each was granted.
class Contest {
 public:
  static constexpr Limits limits = {};

  explicit Contest(ReplyStore::Pool pool) : pool_(pool) { store_.begin_batch({&batch_, {}}); }

  [[nodiscard]] std::uint64_t pool_bytes() const { return ReplyStore::pool_bytes(limits.reply_bytes, pool_); }
  [[nodiscard]] std::uint64_t total_bytes() const { return total_bytes_; }
  void next_batch(std::uint32_t active_shards) {
    store_.end_batch(active_shards, totals_);
    store_.begin_batch({&batch_, object_bytes(record_)});
  }
  /// Applies from the next batch on.
  void limit_users(std::uint64_t bytes) { record_.user_reply_kib = static_cast<std::uint32_t>(bytes >> 10U); }
  bool has_room(Principal principal, std::uint32_t shard, std::uint64_t bytes) {
    return store_.room(pool_, shard, {principal, held_[{principal, shard}], bytes}) == ReplyStore::Room::yes;
  }
  /// Takes all that the store grants, in pieces of `bytes` and then in ever smaller ones.
  void take_all(Principal principal, std::uint32_t shard, std::uint64_t bytes) {
    for (; bytes >= sizeof(ReplyChunk); bytes /= 2) {
      while (has_room(principal, shard, bytes)) {
        store_.charge(pool_, shard, bytes);
        held_[{principal, shard}] += bytes;
        total_bytes_ += bytes;
        if (has_reserve(principal)) totals_.service_bytes[pool_] += bytes;
        if (is_user(principal)) totals_.user_bytes[pool_] += bytes;
      }
    }
  }
  void release(Principal principal, std::uint32_t shard) {
    const std::uint64_t bytes = std::exchange(held_[{principal, shard}], 0);
    store_.refund(pool_, shard, bytes);
    total_bytes_ -= bytes;
    if (has_reserve(principal)) totals_.service_bytes[pool_] -= bytes;
    if (is_user(principal)) totals_.user_bytes[pool_] -= bytes;
  }
  /// Runs batches with random sets of active shards, and calls act(shard) for each of those.
  void run(std::mt19937_64& random, const auto& act) {
    for (int batch = 0; batch != 100; ++batch) {
      const std::uint32_t active = 1U << (random() % 2 * (random() % 7));
      const auto first = static_cast<std::uint32_t>(random() % limits.shards);
      next_batch(active);
      for (std::uint32_t i = 0; i != active; ++i) act((first + i) % limits.shards);
      REQUIRE(total_bytes_ <= pool_bytes());
    }
  }

 private:
  ReplyStore::Pool pool_;
  SharedReplyStore shared_{1, 1};
  ReplyStore store_{limits, shared_, 0};
  BatchHeader batch_;
  std::map<std::pair<Principal, std::uint32_t>, std::uint64_t> held_;
  std::uint64_t total_bytes_ = 0;
  ReplyTotals totals_;
  RecordHeader record_;
};

TEST_CASE("one principal can use most of a pool, and leaves room in every shard and batch however it fills them") {
  for (std::uint64_t seed = 0; seed != 16; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    Contest contest(seed % 2 == 0 ? ReplyStore::small : ReplyStore::large);
    const Principal greedy = seed % 4 < 2 ? service : user;
    const std::uint64_t promised_bytes = contest.pool_bytes() / 32 / Contest::limits.shards;
    contest.run(random, [&](std::uint32_t shard) {
      if (seed >= 8 && random() % 4 == 0) contest.release(greedy, shard);
      contest.take_all(greedy, shard, 65'536 + random() % (32U << 20U));
      for (const Principal other : {anonymous, service + 1, user + 1})
        REQUIRE(contest.has_room(other, shard, promised_bytes));
    });
    CHECK(contest.total_bytes() > contest.pool_bytes() / 2);
  }
}

TEST_CASE("no number of users takes the reserve, even as a service returns parts of it") {
  for (std::uint64_t seed = 0; seed != 4; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    Contest contest(seed % 2 == 0 ? ReplyStore::small : ReplyStore::large);
    Principal next_user = user;
    contest.run(random, [&](std::uint32_t shard) {
      contest.release(service, shard);
      contest.take_all(anonymous, shard, 1U << 20U);
      for (int i = 0; i != 8; ++i) contest.take_all(++next_user, shard, 1U << 20U);
      contest.take_all(service, shard, 1U << 20U);
    });
    for (std::uint32_t shard = 0; shard != Contest::limits.shards; ++shard) contest.release(service, shard);
    CHECK(contest.total_bytes() <= contest.pool_bytes() / 16 * 15);
    contest.next_batch(Contest::limits.shards);
    for (std::uint32_t shard = 0; shard != Contest::limits.shards; ++shard) {
      for (int i = 0; i != 16; ++i) contest.take_all(++next_user, shard, 1U << 20U);
      for (int i = 0; i != 256; ++i) contest.take_all(++next_user, shard, 1024);
      CHECK_FALSE(contest.has_room(++next_user, shard, 1024));
      CHECK(contest.has_room(service, shard, contest.pool_bytes() / 32 / Contest::limits.shards));
    }
  }
}

TEST_CASE("a greedy user and then a greedy service leave room for other users") {
  for (std::uint64_t seed = 0; seed != 4; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    Contest contest(ReplyStore::small);
    for (const Principal greedy : {user, service})
      contest.run(random, [&](std::uint32_t shard) { contest.take_all(greedy, shard, 1U << 20U); });
    contest.run(random, [&](std::uint32_t shard) { REQUIRE(contest.has_room(user + 1, shard, 8192)); });
  }
}

TEST_CASE("200 greedy users leave a minimum share in every shard") {
  for (std::uint64_t seed = 0; seed != 2; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    Contest contest(ReplyStore::small);
    contest.run(random, [&](std::uint32_t shard) {
      for (Principal greedy = user + 1; greedy <= user + 200; ++greedy) contest.take_all(greedy, shard, 65'536);
    });
    contest.run(random,
                [&](std::uint32_t shard) { REQUIRE(contest.has_room(user, shard, 8 * ReplyStore::request_bytes)); });
    CHECK(contest.total_bytes() > contest.pool_bytes() / 8 * 7);
  }
}

TEST_CASE("users stay near the limit of their batch, and one of them leaves room for the others") {
  for (std::uint64_t seed = 0; seed != 8; ++seed) {
    CAPTURE(seed);
    std::mt19937_64 random(seed);
    Contest contest(seed % 2 == 0 ? ReplyStore::small : ReplyStore::large);
    contest.limit_users(Contest::limits.reply_bytes / 8);
    const std::uint64_t limit_bytes = contest.pool_bytes() / 8;
    contest.run(random, [&](std::uint32_t shard) {
      contest.take_all(user, shard, 65'536);
      REQUIRE(contest.has_room(user + 1, shard, limit_bytes / 32 / Contest::limits.shards));
    });
    CHECK(contest.total_bytes() > limit_bytes / 5 * 2);
    contest.run(random, [&](std::uint32_t shard) { contest.take_all(user + random() % 20, shard, 65'536); });
    CHECK(contest.total_bytes() < limit_bytes / 4 * 5);
  }
}

TEST_CASE("a limit below what users hold spares the minimum shares and the services, and ends with its batch") {
  Contest contest(ReplyStore::small);
  contest.take_all(user, 0, 65'536);
  contest.limit_users(1U << 20U);
  contest.next_batch(1);
  CHECK(contest.has_room(user + 1, 0, 1024));
  CHECK_FALSE(contest.has_room(user + 1, 0, 65'536));
  CHECK(contest.has_room(service, 0, 65'536));
  contest.limit_users(0);
  contest.next_batch(1);
  CHECK(contest.has_room(user + 1, 0, 65'536));
}

/// Sends the first request of a new session, or a request with a new key. Returns the verdict for its retry.
Verdict submit(SessionTableFixture& fixture, Principal principal, std::uint64_t number, std::size_t reply_bytes) {
  const bool has_key = number % 2 == 0;
  const auto admit = [&] {
    return (has_key ? fixture.admit_key(number, principal) : fixture.admit(number, number, 0)).verdict;
  };
  fixture.next_batch();
  if (!has_key && fixture.table().find(number) == nullptr)
    REQUIRE(fixture.table().open(number, 1, RouteId{1}, 0, 0, principal));
  if (admit() == Verdict::fresh && reply_bytes != 0)
    fixture.reply(has_key ? SessionTableFixture::key_requester : Requester::of_session(number), number,
                  std::string(reply_bytes, 'x'));
  return admit();
}

TEST_CASE("the sessions, keys and running requests of a principal count together, also after a restore") {
  for (const std::size_t bytes : {0U, 1U, 100U, 4096U, 5000U, 16'000U}) {
    CAPTURE(bytes);
    SessionTableFixture original(small_limits);
    REQUIRE(submit(original, user + 1, 1, 12'000) == Verdict::replied);
    for (std::uint64_t number = 100; number != 1500; ++number) submit(original, user, number, bytes);
    SessionTableFixture restored(small_limits, original.save());
    for (SessionTableFixture* const fixture : {&original, &restored}) {
      CHECK(submit(*fixture, user, 2001, 1) == Verdict::no_capacity);
      CHECK(submit(*fixture, user, 2002, 1) == Verdict::keys_full);
      CHECK(submit(*fixture, user + 1, 1, 0) == Verdict::replied);
      CHECK(submit(*fixture, user + 2, 2, 4096) == Verdict::replied);
      CHECK(submit(*fixture, user + 2, 3, 5000) == Verdict::replied);
      fixture->table().audit();
      REQUIRE_FALSE(fixture->table().publish_usage(0));
      const HolderRanking ranking = fixture->table().largest_holders().read();
      REQUIRE(ranking.largest().size() == 3);
      CHECK(ranking.largest()[0].principal == user);
      CHECK(ranking.largest()[1].amount == ReplyStore::request_bytes + 12'800);
    }
  }
}

TEST_CASE("a large reply evicts those of a larger holder, unless that is a service") {
  for (const Principal hoarder : {user, service}) {
    SessionTableFixture fixture(small_limits);
    for (const std::uint64_t session : {1U, 3U, 5U})
      REQUIRE(submit(fixture, hoarder, session, 15'000) == Verdict::replied);
    const Verdict expected = hoarder == user ? Verdict::replied : Verdict::lost;
    CHECK(submit(fixture, user + 1, 7, 15'000) == expected);
    for (std::uint64_t session = 9; session != 29; session += 2) submit(fixture, hoarder, session, 15'000);
    CHECK(submit(fixture, user + 1, 7, 0) == expected);
  }
}

TEST_CASE("an expired key whose request still runs asks for one batch a second") {
  SessionTableFixture fixture({.idempotency_window_ms = 1000});
  REQUIRE(submit(fixture, user, 2, 0) == Verdict::attached);
  for (std::uint64_t session = 1; session != 21; session += 2) submit(fixture, user, session, 1'000'000);
  for (std::int64_t due_ns = 2 * window_ns; due_ns != 5 * window_ns; due_ns += window_ns) {
    REQUIRE(fixture.table().cleanup_due_ns() == due_ns);
    fixture.set_time(due_ns);
    fixture.next_batch();
  }
}

TEST_CASE("an idle node needs a batch to remove expired keys only while they take much memory") {
  SessionTableFixture fixture({.idempotency_window_ms = 1000});
  submit(fixture, user, 2, 1'000'000);
  CHECK(fixture.table().cleanup_due_ns() == INT64_MAX);
  for (std::uint64_t key = 4; key != 24; key += 2) submit(fixture, user, key, 1'000'000);
  REQUIRE(fixture.table().cleanup_due_ns() == 2 * window_ns);
  fixture.set_time(2 * window_ns);
  fixture.next_batch();
  CHECK(fixture.table().saved_bytes(0) == 0);
  CHECK(fixture.table().cleanup_due_ns() == INT64_MAX);
}

TEST_CASE("the keys of an idle shard expire, and another shard gets their memory") {
  ReplierJournal<Replier> load(small_limits);
  for (const std::uint32_t shard : {0U, 1U}) {
    for (std::uint64_t key = 0; key < 100; ++key) {
      load.add({.request = key, .actor = load.actor_in(shard), .reply_bytes = 4000, .label = shard});
      load.seal();
    }
    load.advance(window_ns + 1);
    load.seal();
  }
  DriftingReplica replica(application<Replier>(), load.journal(), {.executors = 2});
  replica.run();
  CHECK(replica.runs().at(0) > 20);
  CHECK(replica.runs().at(0) < 100);
  CHECK(replica.runs().at(1) == replica.runs().at(0));
  for (const std::uint32_t shard : {0U, 1U}) CHECK(replica.tables_of(shard).image.size() == sizeof(TablesHeader));
}

}  // namespace lockstep::reply_store_test
