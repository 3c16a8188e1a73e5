// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/diagnostics/lost_messages.hpp"

#include <doctest/doctest.h>

#include <chrono>
#include <stdexcept>
#include <tuple>
#include <utility>
#include <vector>

#include "lockstep/actor.hpp"
#include "lockstep/detail/encode.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/testing/snapshot_fixture.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::lost_messages_test {

using namespace testing;
using namespace std::chrono_literals;

/// The kind of handler that commits a Fault.
enum class Via : std::uint32_t {
  request,
  send,
  send_after_reply,
  send_before_reply,
  send_from_timer,
  send_without_handler,
  call,
  answered,
  timer,
  session_end,
  flood,
};

enum class Fault : std::uint32_t { none, throws, null_pointer, misuse, refuses, replies, grows };

int* volatile nowhere = nullptr;

__attribute__((noinline, no_sanitize("undefined"))) void commit_fault(Fault fault, Context& cx) {
  if (fault == Fault::throws) throw std::runtime_error("injected failure");
  if (fault == Fault::null_pointer) *nowhere = 1;
  if (fault == Fault::misuse) static_cast<void>(cx.random_below(0));
  if (fault == Fault::refuses) cx.refuse<Count>(0);
  if (fault == Fault::replies) cx.reply<Count>(0);
}

/// Handles Pass{Fault}. Only Bump creates it.
struct Receiver {
  static constexpr auto name = "receiver";
  using Accepts = lockstep::Accepts<Bump>;
  using Receives = lockstep::Receives<Pass>;
  using Creates = lockstep::Creates<Bump>;
  using Keys = lockstep::Keys<1, 1000>;

  Vector<std::uint64_t> ballast;

  void on(const Bump&, Context&) {}
  void on(const Pass& m, Context& cx) {
    if (Fault{m.hops()} == Fault::grows) ballast.resize(100'000, 1);
    commit_fault(Fault{m.hops()}, cx);
    cx.answer<Done>(0U, 0U, 0U);
  }
};

/// The Receiver of an earlier release, which had another handler.
struct FormerReceiver {
  static constexpr auto name = Receiver::name;
  using Receives = lockstep::Receives<Withdraw>;

  void on(const Withdraw&, Context&) {}
};

/// Handles Do{Via, Fault, key of the Receiver}.
struct Sender {
  static constexpr auto name = "sender";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Alarm, Accrue, Withdraw>;
  using Sends = lockstep::Sends<Pass, Withdraw>;
  using Calls = lockstep::Calls<Call<Pass, Done>>;

  static constexpr std::uint64_t copies = 4;

  std::uint64_t floods = 0;

  void on(const Do& m, Context& cx) {
    const auto fault = static_cast<std::uint32_t>(m.a());
    const auto receiver = ref<Receiver>(m.b());
    switch (Via{m.op()}) {
      case Via::request:
        return commit_fault(Fault{fault}, cx);
      case Via::send:
        return cx.send<Pass>(receiver, fault, 0U, 0U);
      case Via::send_after_reply:
        cx.reply<Count>(0);
        return cx.send<Pass>(receiver, fault, 0U, 0U);
      case Via::send_before_reply:
        cx.send<Pass>(receiver, fault, 0U, 0U);
        return cx.send<Pass>(receiver, std::to_underlying(Fault::replies), 0U, 0U);
      case Via::send_from_timer:
        cx.after<Accrue>(1ms, fault);
        return;
      case Via::send_without_handler:
        return cx.send<Withdraw>(ref<FormerReceiver>(m.b()), 0U, 0);
      case Via::call:
        return cx.call<Pass>(receiver, fault, 0U, 0U);
      case Via::answered:
        return cx.call<Pass>(receiver, 0U, fault, 0U);
      case Via::timer:
        cx.after<Alarm>(1ms, fault);
        return;
      case Via::session_end:
        cx.at_session_end<Alarm>(fault);
        return;
      case Via::flood:
        return flood(cx);
    }
  }
  void on(const Alarm& m, Context& cx) { commit_fault(static_cast<Fault>(m.tag()), cx); }
  void on(const Accrue& m, Context& cx) { cx.send<Pass>(ref<Receiver>(1), m.rate_ppm(), 0U, 0U); }
  void on(const Withdraw&, Context& cx) { flood(cx); }
  void answered(const Pass& m, const Done&, Context& cx) { commit_fault(static_cast<Fault>(m.a()), cx); }
  void failed(const Pass&, TrapKind, Context&) {}

  void flood(Context& cx) {
    ++floods;
    for (std::uint64_t copy = 0; copy != copies; ++copy) cx.send<Withdraw>(ref<Sender>(cx.random_below(8)), 0U, 0);
  }
};

const Application& program() {
  return application<Sender, Receiver>();
}

/// A journal, and the executors that run it. Receiver 1 exists.
class Node {
 public:
  explicit Node(std::uint32_t executors = 1, std::vector<Skip> skips = {})
      : fixture_({.executors = executors, .application = &program(), .genesis = genesis(), .skips = std::move(skips)},
                 disk_) {
    fixture_.run(journal_.batch(0));
    session_ = journal_.add_session_open(1, route_id(1, 0, 1), now_ns_);
    add(ref<Receiver>(1).address(), message_id<Bump>, builder_.encode<Bump>(0));
    run_batch();
  }

  static Genesis genesis() {
    return {{.shards = 4,
             .checkpoint_interval = 1,
             .cascade_bytes = 32'768,
             .shard_send_bytes = 1024,
             .shard_memory_bytes = 256U << 10U},
            program().digest()};
  }

  /// Runs one request, and returns the index of its batch.
  std::uint64_t run(Via via, Fault fault, std::uint64_t receiver = 1) {
    const auto request = builder_.encode<Do>(std::to_underlying(via), std::to_underlying(fault), receiver, "");
    add(ref<Sender>(0).address(), message_id<Do>, request);
    return run_batch();
  }
  void create_receiver(std::uint64_t key) {
    add(ref<Receiver>(key).address(), message_id<Bump>, builder_.encode<Bump>(0));
    run_batch();
  }
  /// Ends the session, and fires the timers.
  void finish() {
    journal_.add_session_close(session_, RouteId::none, now_ns_);
    run_batch();
    run_batch();
  }
  void dismiss(const InvocationId& seen) {
    journal_.add_dismiss(seen, now_ns_);
    run_batch();
  }
  /// Returns the losses of other executors, which have loaded a snapshot of this node.
  std::vector<Loss> losses_after_restart(std::uint32_t executors) {
    fixture_.request_snapshot();
    const std::uint64_t batch = run(Via::request, Fault::none);

    MemoryDisk disk = data_directory();
    disk.put(SnapshotFixture::directory + "/" + snapshot_name(batch), fixture_.files().at(batch));
    SnapshotFixture next({.executors = executors, .from = batch, .application = &program(), .genesis = genesis()},
                         disk);
    return next.execution().losses();
  }

  [[nodiscard]] Execution& execution() { return fixture_.execution(); }
  [[nodiscard]] std::vector<Loss> losses() { return execution().losses(); }
  [[nodiscard]] Checkpoint hashes() { return fixture_.end(); }

 private:
  void add(const Address& actor, std::uint32_t type, std::span<const std::byte> message) {
    ++requests_;
    journal_.add(
        {.target = actor, .message_type = type, .requester = Requester::of_session(session_), .request = requests_},
        message, now_ns_);
  }
  std::uint64_t run_batch() {
    const BatchView batch = journal_.seal(now_ns_);
    fixture_.run(batch);
    fixture_.settle();
    now_ns_ += 2'000'000;
    return batch.header->index;
  }

  MemoryJournal journal_{genesis(), 0, 0};
  MemoryDisk disk_ = data_directory();
  SnapshotFixture fixture_;
  MessageBuilder builder_{256};
  std::uint64_t session_ = 0;
  std::uint64_t requests_ = 0;
  std::int64_t now_ns_ = 0;
};

TEST_CASE("a failure is a loss only if it ends a send, and is neither a refusal nor a missing actor") {
  constexpr TrapKind no_loss = TrapKind::none;
  struct Row {
    Via via;
    Fault fault;
    std::uint64_t receiver;
    TrapKind loss;
    bool is_stuck = false;
  };
  const Row rows[] = {
      {Via::send, Fault::none, 1, no_loss},
      {Via::send, Fault::throws, 1, TrapKind::exception},
      {Via::send, Fault::null_pointer, 1, TrapKind::null_pointer},
      {Via::send, Fault::misuse, 1, TrapKind::misuse},
      {Via::send, Fault::grows, 1, TrapKind::shard_full},
      {Via::send, Fault::none, 1001, TrapKind::invalid_key},
      {Via::send, Fault::refuses, 1, no_loss},
      {Via::send, Fault::none, 2, no_loss},
      {Via::send_after_reply, Fault::throws, 1, TrapKind::exception},
      {Via::send_before_reply, Fault::throws, 1, TrapKind::exception},
      {Via::send_from_timer, Fault::throws, 1, TrapKind::exception},
      {Via::send_without_handler, Fault::none, 1, TrapKind::no_handler},
      {Via::request, Fault::throws, 1, no_loss},
      {Via::call, Fault::throws, 1, no_loss},
      {Via::answered, Fault::throws, 1, no_loss, true},
      {Via::timer, Fault::throws, 1, no_loss, true},
      {Via::session_end, Fault::throws, 1, no_loss, true},
  };

  for (const Row& row : rows) {
    CAPTURE(&row - rows);
    Node node;
    node.run(row.via, row.fault, row.receiver);
    node.finish();

    CHECK(node.execution().stuck_handlers() == (row.is_stuck ? 1 : 0));
    CHECK(node.execution().lost_messages() == (row.loss == no_loss ? 0 : 1));
    for (const Loss& loss : node.losses()) {
      const std::uint32_t message = row.via == Via::send_without_handler ? message_id<Withdraw> : message_id<Pass>;
      CHECK(loss.key() == std::tuple(ref<Receiver>(1).address().type, message, row.loss));
      CHECK(loss.first == loss.latest);
    }
  }
}

TEST_CASE("a send to an actor whose upgraded() has failed is lost, but that handler is not") {
  const Address actor = ref<Receiver>(1).address();
  CHECK(is_lost({.target = actor, .message_type = message_id<Pass>, .sender = actor}, TrapKind::upgrade_failed));
  CHECK_FALSE(is_lost({.target = actor, .message_type = upgrade_message_type, .sender = actor}, TrapKind::exception));
}

TEST_CASE("a loss names the invocation that failed, and a skipped send is lost") {
  Node failing;
  failing.run(Via::send, Fault::throws);
  const InvocationId invocation = failing.losses().at(0).first;

  Node skipping(1, {{invocation}});
  skipping.run(Via::send, Fault::none);
  REQUIRE(skipping.losses().size() == 1);
  CHECK(skipping.losses()[0].trap == TrapKind::skipped);
  CHECK(skipping.losses()[0].first == invocation);
}

TEST_CASE("each message that a runaway cascade drops is counted, for any number of executors") {
  std::vector<Loss> expected;
  for (const std::uint32_t executors : {1U, 3U}) {
    Node node(executors);
    node.run(Via::flood, Fault::none);
    REQUIRE(node.losses().size() == 1);
    CHECK(node.losses()[0].trap == TrapKind::message_flood);
    if (expected.empty()) expected = node.losses();
    CHECK(node.losses() == expected);

    std::uint64_t handlers = 0;
    for (std::uint64_t key = 0; key != 8; ++key) {
      const Address address = ref<Sender>(key).address();
      const Actor* const actor = node.execution().host(node.execution().owner(address)).find(address);
      if (actor != nullptr) handlers += reinterpret_cast<const Sender*>(actor->root())->floods;
    }
    const std::uint64_t delivered = handlers - 1;
    CHECK(node.execution().lost_messages() == handlers * Sender::copies - delivered);
  }
}

TEST_CASE("the losses of all shards are combined, and a snapshot keeps them") {
  Node node(2);
  for (std::uint64_t key = 2; key <= 10; ++key) node.create_receiver(key);
  const std::uint64_t first_batch = node.run(Via::send, Fault::throws);
  for (std::uint64_t key = 2; key <= 10; ++key) node.run(Via::send, Fault::throws, key);
  node.run(Via::send, Fault::misuse);

  const std::vector<Loss> losses = node.losses();
  REQUIRE(losses.size() == 2);
  CHECK(losses[0].count == 10);
  CHECK(losses[0].first.batch == first_batch);
  CHECK(losses[0].latest.batch == first_batch + 9);
  CHECK(losses[1].trap == TrapKind::misuse);
  for (const std::uint32_t executors : {1U, 3U}) CHECK(node.losses_after_restart(executors) == losses);
}

TEST_CASE("a dismissal keeps each loss that has occurred again, and changes no hash") {
  Node node(2);
  Node undismissed(2);
  for (Node* const each : {&node, &undismissed}) {
    each->run(Via::send, Fault::throws);
    each->run(Via::send, Fault::misuse);
  }
  const InvocationId seen = node.losses().back().latest;
  for (Node* const each : {&node, &undismissed}) each->run(Via::send, Fault::throws);

  node.dismiss(seen);
  undismissed.dismiss({1, 0, 1});
  REQUIRE(node.losses().size() == 1);
  CHECK(node.losses()[0].trap == TrapKind::exception);
  CHECK(node.execution().lost_messages() == 2);
  CHECK(undismissed.execution().lost_messages() == 3);
  CHECK(node.hashes().root == undismissed.hashes().root);
  CHECK(node.hashes().effects == undismissed.hashes().effects);

  node.dismiss(node.losses()[0].latest);
  CHECK(node.execution().lost_messages() == 0);
  CHECK(node.losses_after_restart(1).empty());
}

TEST_CASE("a full list counts further kinds of loss together") {
  LostMessages lost;
  for (std::uint32_t ordinal = 1; ordinal <= 100; ++ordinal)
    lost.add({.message_type = ordinal}, TrapKind::exception, {7, 0, ordinal});
  lost.add({.message_type = 1}, TrapKind::exception, {8, 0, 1});
  CHECK(lost.count() == 0);

  lost.publish();
  const std::vector<Loss> losses = lost.list();
  REQUIRE(losses.size() == Loss::max_per_shard);
  CHECK(lost.count() == 101);
  CHECK(losses.front().count == 2);
  CHECK(losses.back() == Loss{.count = 37, .first = {7, 0, 64}, .latest = {7, 0, 100}});
}

}  // namespace lockstep::lost_messages_test
