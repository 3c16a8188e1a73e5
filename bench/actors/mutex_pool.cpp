// SPDX-License-Identifier: Apache-2.0
/// A textbook actor runtime: each mailbox has a mutex, and worker threads wait for runnable actors on a condition
/// variable.

#include <condition_variable>
#include <deque>
#include <mutex>
#include <thread>
#include <vector>

#include "base/cpu.hpp"
#include "bench/actors/actor_runtime.hpp"

namespace lockstep::bench {
namespace {

struct Message {
  Transaction transaction;
  bool accepted = false;  ///< In a reply, true if the transaction was applied. Unused in a request.
};

class MutexActor {
 public:
  MutexActor() = default;
  MutexActor(const MutexActor&) = delete;
  MutexActor& operator=(const MutexActor&) = delete;
  virtual ~MutexActor() = default;
  virtual void on(const Message& message) = 0;

 private:
  friend class Pool;
  std::mutex mutex_;
  std::deque<Message> mailbox_;
  bool is_scheduled_ = false;  // True while the actor is running or waiting in the ready queue.
};

class Pool {
 public:
  explicit Pool(unsigned threads) {
    for (unsigned i = 0; i < threads; ++i) threads_.emplace_back([this] { work(); });
  }
  ~Pool() {
    {
      const std::scoped_lock lock(mutex_);
      stopped_ = true;
    }
    ready_changed_.notify_all();
    for (std::thread& thread : threads_) thread.join();
  }
  Pool(const Pool&) = delete;
  Pool& operator=(const Pool&) = delete;

  void post(MutexActor& actor, const Message& message) {
    {
      const std::scoped_lock lock(actor.mutex_);
      actor.mailbox_.push_back(message);
      if (actor.is_scheduled_) return;
      actor.is_scheduled_ = true;
    }
    make_ready(actor);
  }

 private:
  /// Messages handled before the thread moves to another actor.
  static constexpr int messages_per_poll = 64;

  void make_ready(MutexActor& actor) {
    {
      const std::scoped_lock lock(mutex_);
      ready_.push_back(&actor);
    }
    ready_changed_.notify_one();
  }

  void work() {
    while (true) {
      std::unique_lock lock(mutex_);
      ready_changed_.wait(lock, [this] { return stopped_ || !ready_.empty(); });
      if (stopped_) return;
      MutexActor& actor = *ready_.front();
      ready_.pop_front();
      lock.unlock();
      if (run_actor(actor)) make_ready(actor);
    }
  }

  /// Returns true if the actor must be scheduled again.
  static bool run_actor(MutexActor& actor) {
    for (int i = 0; i < messages_per_poll; ++i) {
      Message message;
      {
        const std::scoped_lock lock(actor.mutex_);
        if (actor.mailbox_.empty()) {
          actor.is_scheduled_ = false;
          return false;
        }
        message = actor.mailbox_.front();
        actor.mailbox_.pop_front();
      }
      actor.on(message);
    }
    return true;
  }

  std::mutex mutex_;
  std::condition_variable ready_changed_;
  std::deque<MutexActor*> ready_;
  bool stopped_ = false;
  std::vector<std::thread> threads_;
};

class Receiver final : public MutexActor {
 public:
  explicit Receiver(Replies& replies) : replies_(replies) {}
  void on(const Message& message) override { replies_.take(message.transaction.number, message.accepted); }

 private:
  Replies& replies_;
};

class MutexTeller final : public MutexActor {
 public:
  MutexTeller(Pool& pool, Receiver& receiver) : pool_(pool), receiver_(receiver) {}
  void on(const Message& message) override {
    pool_.post(receiver_, {message.transaction, accounts_.apply(message.transaction)});
  }
  [[nodiscard]] const Accounts& accounts() const { return accounts_; }

 private:
  Pool& pool_;
  Receiver& receiver_;
  Accounts accounts_;
};

class MutexPool final : public ActorRuntime {
 public:
  MutexPool(Replies& replies, unsigned threads) : receiver_(replies), teller_(pool_, receiver_), pool_(threads) {}
  bool send(const Transaction& transaction) override {
    pool_.post(teller_, {transaction, false});
    return true;
  }
  void poll_once() override { cpu_relax(); }
  std::vector<std::int64_t> balances() override { return teller_.accounts().balances(); }

 private:
  Receiver receiver_;
  MutexTeller teller_;
  Pool pool_;  // Declared last, so the threads stop before the actors are destroyed.
};

}  // namespace

std::unique_ptr<ActorRuntime> make_mutex_pool(Replies& replies, unsigned threads) {
  return std::make_unique<MutexPool>(replies, threads);
}

}  // namespace lockstep::bench
