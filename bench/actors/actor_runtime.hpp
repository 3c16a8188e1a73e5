// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The interface shared by the compared actor runtimes. One actor holds accounts and replies to each transaction. All
/// runtimes apply the same transactions in the same order, so their final balances must match.
///
/// This header is C++17, because a third-party runtime may need the older standard.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <vector>

namespace lockstep::bench {

/// Moves `amount` between two accounts if the source has sufficient funds.
struct Transaction {
  std::uint64_t number = 0;  ///< Position in the run, starting at 0.
  std::uint64_t from = 0;
  std::uint64_t to = 0;
  std::int64_t amount = 0;
};

inline constexpr std::size_t account_count = 1024;
/// Each account's starting balance. It is low enough that some transactions are rejected, which makes the result depend
/// on their order.
inline constexpr std::int64_t initial_balance = 500;

/// The account balances for the CAF, oneTBB and mutex pool runtimes. The lockstep runtime stores its own.
class Accounts {
 public:
  /// Returns false if the source account has insufficient funds.
  bool apply(const Transaction& transaction) {
    std::int64_t& from = balances_[transaction.from];
    if (from < transaction.amount) return false;
    from -= transaction.amount;
    balances_[transaction.to] += transaction.amount;
    return true;
  }
  const std::vector<std::int64_t>& balances() const { return balances_; }

 private:
  std::vector<std::int64_t> balances_ = std::vector<std::int64_t>(account_count, initial_balance);
};

/// Generates the same pseudo-random transactions in every run.
class TransactionStream {
 public:
  Transaction next() {
    state_ ^= state_ << 13U;
    state_ ^= state_ >> 7U;
    state_ ^= state_ << 17U;
    return {number_++, state_ % account_count, (state_ >> 32U) % account_count,
            static_cast<std::int64_t>(state_ >> 20U & 63U)};
  }

 private:
  std::uint64_t state_ = 88172645463325252U;
  std::uint64_t number_ = 0;
};

/// Receives replies. Calls may come from any runtime thread but never overlap.
class Replies {
 public:
  virtual void take(std::uint64_t number, bool accepted) = 0;

 protected:
  ~Replies() = default;
};

/// A running actor runtime and its threads. Call all methods from one thread.
class ActorRuntime {
 public:
  ActorRuntime() = default;
  ActorRuntime(const ActorRuntime&) = delete;
  ActorRuntime& operator=(const ActorRuntime&) = delete;
  virtual ~ActorRuntime() = default;

  /// Sends a transaction to the actor. Returns false, without sending, if the runtime's queue is full.
  virtual bool send(const Transaction& transaction) = 0;
  /// Lets the runtime do pending work, such as reading replies, on the sending thread. Call between sends.
  virtual void poll_once() = 0;
  /// Returns all account balances. Call only when no transaction is in flight.
  virtual std::vector<std::int64_t> balances() = 0;
};

/// Each runtime starts `threads` worker threads. `replies` must outlive the runtime.
std::unique_ptr<ActorRuntime> make_mutex_pool(Replies& replies, unsigned threads);
std::unique_ptr<ActorRuntime> make_tbb_pool(Replies& replies, unsigned threads);
std::unique_ptr<ActorRuntime> make_caf(Replies& replies, unsigned threads);

}  // namespace lockstep::bench
