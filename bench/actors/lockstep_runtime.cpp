// SPDX-License-Identifier: Apache-2.0
#include "bench/actors/lockstep_runtime.hpp"

#include <fmt/format.h>

#include <cstring>
#include <span>

#include "bank.hpp"
#include "base/clock.hpp"
#include "base/cpu.hpp"
#include "bench/support/cpu.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/apply/execution.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/runner.hpp"
#include "runtime/sequencer/sequencer.hpp"

namespace lockstep::bench {
namespace {

/// The actor that holds the account balances. It reuses the bank example's message types.
struct Teller {
  static constexpr auto name = "teller";
  using Accepts = lockstep::Accepts<bank::Transfer, bank::GetBalance>;

  lockstep::Vector<std::int64_t> balances;

  void start(Context&) {
    balances.resize(account_count);
    for (std::int64_t& balance : balances) balance = initial_balance;
  }
  void on(const bank::Transfer& m, Context& cx) {
    if (balances.peek(m.from()) < m.amount())
      return cx.reply<bank::Rejected>(m.from(), bank::Reason::InsufficientFunds);
    balances[m.from()] -= m.amount();
    balances[m.to()] += m.amount();
    cx.reply<bank::Transferred>(m.from(), m.to(), m.amount());
  }
  void on(const bank::GetBalance& m, Query& q) const {
    q.reply<bank::Balance>(m.account(), balances.peek(m.account()));
  }
};

const Application& tellers() {
  return application<Teller>();
}

Genesis genesis_of_tellers() {
  Genesis genesis;
  genesis.application = tellers().digest();
  return genesis;
}

class LockstepRuntime final : public ActorRuntime {
 public:
  LockstepRuntime(Replies& responses, const LockstepShape& shape)
      : replies_(responses),
        shape_(shape),
        execution_(tellers(), genesis_of_tellers(),
                   {.executors = shape.executors, .perimeters = 1, .buffers = 16, .max_batch_bytes = 256U << 10}),
        sequencer_(execution_.pool(), {}, {.seal_depth = 1, .schema_id = tellers().schema_id()}),
        builder_(4096),
        now_{clock_.real_ns(), clock_.steady_ns()} {
    for (unsigned i = 0; i < shape.executors; ++i) sequencer_.add_due(execution_.due(i));
    sequencer_.append_genesis(encode(genesis_of_tellers()), now_.real_ns);
    for (unsigned i = 0; i < shape.executors; ++i) {
      const int cpu = allowed_cpus()[(i + 1) % allowed_cpus().size()];
      runners_.push_back(std::make_unique<Runner>(
          RunnerOptions{.name = fmt::format("executor-{}", i), .cpu = cpu, .spin_ns = never_sleep_ns}, clock_, nullptr,
          std::vector<Agent*>{&execution_.agent(i)}));
      runners_.back()->start();
    }
  }

  bool send(const Transaction& transaction) override {
    const auto payload = builder_.encode<bank::Transfer>(transaction.from, transaction.to, transaction.amount);
    std::byte* const space = sequencer_.claim(payload.size());
    if (space == nullptr) return false;
    std::memcpy(space, payload.data(), payload.size());
    RecordHeader header;
    header.length = static_cast<std::uint32_t>(payload.size());
    header.actor_type = name_id(Teller::name);
    header.message_type = message_id<bank::Transfer>;
    header.key = transaction.number % shape_.actors;
    header.requester = requester;
    header.request = transaction.number;
    sequencer_.commit(header, now_.real_ns);
    return true;
  }

  void poll_once() override {
    now_ = {clock_.real_ns(), clock_.steady_ns()};
    sequencer_.do_work(now_);
    BatchPool& pool = execution_.pool();
    pool.publish_durable(pool.sealed());
    pool.publish_committed(pool.sealed());
    while (execution_.collector().poll()) {
    }
    for (unsigned i = 0; i < shape_.executors; ++i) take_replies(i);
  }

  std::vector<std::int64_t> balances() override {
    std::vector<std::int64_t> all;
    for (std::uint64_t actor = 0; actor < shape_.actors; ++actor) {
      for (std::uint64_t account = 0; account < account_count; ++account) all.push_back(query_balance(actor, account));
    }
    return all;
  }

 private:
  static constexpr std::int64_t never_sleep_ns = 3'600'000'000'000;
  static constexpr Requester requester = Requester::of_connection(route_id(1, 0, 1));

  void take_replies(unsigned executor) {
    ByteRing& replies = execution_.replies(executor, 0);
    for (auto frame = replies.peek(); !frame.empty(); frame = replies.peek()) {
      const auto& reply = *reinterpret_cast<const ReplyFrame*>(frame.data());
      LOCKSTEP_ASSERT(reply.outcome == lockstep::Outcome::reply, "every transaction must get a reply");
      replies_.take(reply.request, reply.message_type == message_id<bank::Transferred>);
      replies.release();
    }
    replies.flush();
  }

  std::int64_t query_balance(std::uint64_t actor, std::uint64_t account) {
    const std::uint32_t owner = execution_.owner(ref<Teller>(actor).address());
    const auto payload = builder_.encode<bank::GetBalance>(account);
    const QueryFrame query{.route = requester.connection(),
                           .request = account,
                           .key = actor,
                           .actor_type = name_id(Teller::name),
                           .message_type = message_id<bank::GetBalance>,
                           .length = static_cast<std::uint32_t>(payload.size())};
    ByteRing& queries = execution_.queries(owner, 0);
    const std::span<std::byte> space = queries.claim(sizeof query + payload.size());
    LOCKSTEP_ASSERT(!space.empty(), "the query ring must have space for one query");
    std::memcpy(space.data(), &query, sizeof query);
    std::memcpy(space.data() + sizeof query, payload.data(), payload.size());
    queries.publish();
    ByteRing& replies = execution_.replies(owner, 0);
    auto frame = replies.peek();
    for (; frame.empty(); frame = replies.peek()) cpu_relax();
    const std::int64_t amount = flatbuffers::GetRoot<bank::Balance>(frame.data() + sizeof(ReplyFrame))->amount();
    replies.release();
    replies.flush();
    return amount;
  }

  Replies& replies_;
  LockstepShape shape_;
  SystemClock clock_;
  Execution execution_;
  Sequencer sequencer_;
  MessageBuilder builder_;
  Now now_;
  std::vector<std::unique_ptr<Runner>> runners_;  // Declared last, so the threads stop first.
};

}  // namespace

std::unique_ptr<ActorRuntime> make_lockstep(Replies& responses, const LockstepShape& shape) {
  return std::make_unique<LockstepRuntime>(responses, shape);
}

}  // namespace lockstep::bench
