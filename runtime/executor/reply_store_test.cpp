// SPDX-License-Identifier: Apache-2.0
// Tests the total limit on stored replies, on the production executor.
#include "runtime/executor/reply_store.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <map>
#include <random>
#include <utility>
#include <vector>

#include "lockstep/wire.hpp"
#include "runtime/testing/drifting_replica.hpp"
#include "runtime/testing/replier.hpp"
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
    while (clients_.size() < max_sessions) clients_.push_back({load_.open_session()});
    for (int batch = 0; batch < 60; ++batch) {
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
  RouteId new_route() { return route_id(1, 0, ++connections_); }

  void step() {
    load_.advance(static_cast<std::int64_t>(below(1000)));
    Client& client = clients_[below(clients_.size())];
    const std::uint64_t action = below(200);
    if (action == 0) {
      load_.close_session(client.session);
      client = {load_.open_session(new_route())};
    } else if (action < 4) {
      load_.open_session(new_route(), client.session);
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
                    .principal = below(3),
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
