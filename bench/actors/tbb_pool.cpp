// SPDX-License-Identifier: Apache-2.0
/// ActorRuntime on oneTBB's work-stealing threads. A mailbox is a concurrent queue. An actor is enqueued as a task when
/// its mailbox becomes non-empty.

#include <oneapi/tbb/concurrent_queue.h>
#include <oneapi/tbb/global_control.h>
#include <oneapi/tbb/task_arena.h>

#include <atomic>
#include <utility>
#include <vector>

#include "base/cpu.hpp"
#include "bench/actors/actor_runtime.hpp"

namespace lockstep::bench {
namespace {

struct TbbMessage {
  Transaction transaction;
  bool accepted = false;  ///< In a reply, true if the transaction was applied. Unused in a request.
};

/// Runs `handler` for each message, on one thread at a time.
template <class Handler>
class TbbActor {
 public:
  TbbActor(tbb::task_arena& arena, Handler handler) : arena_(arena), handler_(std::move(handler)) {}
  /// Waits for the last task, which may still be running after it has sent its reply.
  ~TbbActor() {
    while (waiting_.load(std::memory_order_acquire) != 0) cpu_relax();  // Pairs with work().
  }
  TbbActor(const TbbActor&) = delete;
  TbbActor& operator=(const TbbActor&) = delete;

  void post(const TbbMessage& message) {
    mailbox_.push(message);
    // Release publishes the message. Acquire observes the writes of the task that last decremented the count to 0.
    if (waiting_.fetch_add(1, std::memory_order_acq_rel) == 0) start();
  }

 private:
  /// Messages handled before the thread moves to another actor.
  static constexpr int messages_per_task = 64;

  void start() {
    arena_.enqueue([this] { work(); });
  }

  void work() {
    for (int i = 0; i < messages_per_task; ++i) {
      TbbMessage message;
      while (!mailbox_.try_pop(message)) cpu_relax();  // waiting_ is nonzero, so a message will appear.
      handler_(message);
      if (waiting_.fetch_sub(1, std::memory_order_acq_rel) == 1) return;  // Pairs with post() and the destructor.
    }
    start();
  }

  tbb::task_arena& arena_;
  Handler handler_;
  tbb::concurrent_queue<TbbMessage> mailbox_;
  std::atomic<int> waiting_{0};
};

class TbbPool final : public ActorRuntime {
 public:
  TbbPool(Replies& replies, unsigned threads)
      : parallelism_(tbb::global_control::max_allowed_parallelism, threads + 1),
        arena_(static_cast<int>(threads), 0),
        receiver_(arena_, Receive{replies}),
        teller_(arena_, Apply{accounts_, receiver_}) {}

  bool send(const Transaction& transaction) override {
    teller_.post({transaction, false});
    return true;
  }
  void poll_once() override { cpu_relax(); }
  std::vector<std::int64_t> balances() override { return accounts_.balances(); }

 private:
  struct Receive {
    Replies& replies;
    void operator()(const TbbMessage& message) const { replies.take(message.transaction.number, message.accepted); }
  };
  struct Apply {
    Accounts& accounts;
    TbbActor<Receive>& receiver;
    void operator()(const TbbMessage& message) const {
      receiver.post({message.transaction, accounts.apply(message.transaction)});
    }
  };

  tbb::global_control parallelism_;
  tbb::task_arena arena_;
  Accounts accounts_;
  TbbActor<Receive> receiver_;
  TbbActor<Apply> teller_;
};

}  // namespace

std::unique_ptr<ActorRuntime> make_tbb_pool(Replies& replies, unsigned threads) {
  return std::make_unique<TbbPool>(replies, threads);
}

}  // namespace lockstep::bench
