// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The application of the snapshot and recovery benchmarks. Each message dirties one random page of a large state.
/// LedgerNode runs it without a network.

#include <cstring>

#include "bank.hpp"
#include "runtime/apply/execution.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/sequencer/sequencer.hpp"

namespace lockstep::bench {

inline constexpr std::uint64_t ledgers = 16;
inline constexpr std::uint32_t ledger_bytes = 16U << 20U;  ///< State size of each actor; 256 MiB for all 16.

struct Ledger {
  static constexpr auto name = "ledger";
  static constexpr std::uint64_t arena_bytes = 40U << 20U;
  using Accepts = lockstep::Accepts<bank::Deposit>;

  BlockRef cells = {};

  void start(Context&) { cells = Arena::current().allocate(ledger_bytes); }
  void on(const bank::Deposit& m, Context& cx) {
    std::byte* const cell = Arena::current().at(cells) + (m.account() * 64) % ledger_bytes;
    Arena::current().before_write(cell, sizeof(std::int64_t));
    std::int64_t amount = 0;
    std::memcpy(&amount, cell, sizeof amount);
    amount += m.amount();
    std::memcpy(cell, &amount, sizeof amount);
    cx.reply<bank::Balance>(m.account(), amount);
  }
};

/// Runs an actor type that accepts bank::Deposit, with default limits and without a network or journal.
template <class A>
class DepositNode {
 public:
  static const Application& application() { return lockstep::application<A>(); }
  static Genesis genesis() {
    Genesis genesis;
    genesis.application = application().digest();
    return genesis;
  }

  DepositNode()
      : execution_(application(), genesis(),
                   {.executors = 1,
                    .perimeters = 1,
                    .buffers = 64,
                    .max_batch_bytes = 256U << 10,
                    .capture = {.quota_bytes = 512U << 20U}}),
        sequencer_(execution_.pool(), {},
                   {.seal_depth = 1,
                    .schema_id = application().schema_id(),
                    .snapshots = execution_.snapshots(),
                    .checkpoint_interval = genesis().checkpoint_interval}),
        builder_(4096) {
    sequencer_.add_due(execution_.due(0));
    sequencer_.append_genesis(encode(genesis()), first_time_ns);
  }

  [[nodiscard]] Execution& execution() { return execution_; }
  [[nodiscard]] Sequencer& sequencer() { return sequencer_; }

  /// Sends a deposit to a random account. Returns false under backpressure. The reply echoes `request`.
  bool send(std::uint64_t request, std::int64_t time_ns) {
    const std::uint64_t account = random();
    return send_to(account >> 20 & (ledgers - 1), account, 1, request, time_ns);
  }
  bool send_to(std::uint64_t key, std::uint64_t account, std::int64_t amount, std::uint64_t request,
               std::int64_t time_ns) {
    const auto payload = builder_.encode<bank::Deposit>(account, amount);
    std::byte* const space = sequencer_.claim(payload.size());
    if (space == nullptr) return false;
    std::memcpy(space, payload.data(), payload.size());
    RecordHeader header;
    header.length = static_cast<std::uint32_t>(payload.size());
    header.actor_type = name_id(A::name);
    header.message_type = message_id<bank::Deposit>;
    header.key = key;
    header.requester = Requester::of_connection(route_id(1, 0, 1));
    header.request = request;
    sequencer_.commit(header, first_time_ns + time_ns);
    ++sent_;
    return true;
  }

  /// Calls take(request) for each available reply.
  template <class Take>
  void take_replies(Take&& take) {
    ByteRing& replies = execution_.replies(0, 0);
    for (auto frame = replies.peek(); !frame.empty(); frame = replies.peek()) {
      take(reinterpret_cast<const ReplyFrame*>(frame.data())->request);
      ++replied_;
      replies.release();
    }
    replies.flush();
  }
  [[nodiscard]] std::uint64_t sent() const { return sent_; }
  [[nodiscard]] std::uint64_t replied() const { return replied_; }

 private:
  static constexpr std::int64_t first_time_ns = 1'700'000'000'000'000'000;

  std::uint64_t random() {
    state_ = state_ * 6364136223846793005ULL + 1442695040888963407ULL;
    return state_ >> 20;
  }

  Execution execution_;
  Sequencer sequencer_;
  MessageBuilder builder_;
  std::uint64_t state_ = 1;
  std::uint64_t sent_ = 0;
  std::uint64_t replied_ = 0;
};

using LedgerNode = DepositNode<Ledger>;

}  // namespace lockstep::bench
