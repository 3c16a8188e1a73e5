// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A double-entry ledger in one actor. A request carries a batch of transfers, and each succeeds or fails alone. The
/// client chooses the ID of a transfer. The ledger never applies an ID twice, so a client can send a transfer again at
/// any time. It does not remember a failed transfer. The records follow TigerBeetle's:
/// https://docs.tigerbeetle.com/reference/.
///
/// The transfers with the highest IDs form the window. A transfer that leaves the window is published to the stream
/// `history`, and stays in memory until reader.py has stored and released it:
///
///     lower IDs   | evicted | in `history` | in the window |   higher IDs
///                           |<------- in `transfers` ----->|
///
/// A new transfer below the window is rejected as TooOld, so IDs must ascend, as those of UUID version 7 do.
///
/// The ledger serves your own back ends, and admits no user with a signed token. docs/guides/making-it-fast.md explains
/// the design.

#include <lockstep/actor.hpp>

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <iterator>
#include <map>
#include <span>
#include <utility>

#include "ledger_generated.h"

namespace ledger {

using lockstep::UInt128;
using UserData = lockstep::Array<std::uint64_t, 8>;

/// Bounds the time for which one request delays the others.
inline constexpr std::size_t largest_batch = 4096;
inline constexpr std::uint64_t default_window = 1'000'000;
/// The ledger refuses transfers while the stream `history` holds this many.
inline constexpr std::uint64_t largest_backlog = 80'000;

inline UInt128 to_number(const Wide& wide) {
  return UInt128{wide.high()} << 64U | wide.low();
}
inline Wide to_wide(UInt128 number) {
  return {static_cast<std::uint64_t>(number >> 64U), static_cast<std::uint64_t>(number)};
}
UserData user_data_of(const auto& element) {
  UserData data{};
  std::copy_n(element.user_data()->data(), data.size(), data.begin());
  return data;
}

struct Account {
  UInt128 debits = 0;  ///< A sum of 64-bit amounts, so it cannot overflow.
  UInt128 credits = 0;
  lockstep::Time opened;
  std::uint32_t currency = 0;
  Overdraft overdraft = Overdraft::Forbidden;
  UserData user_data{};

  [[nodiscard]] bool can_pay(std::uint64_t amount) const {
    return overdraft == Overdraft::Allowed || debits + amount <= credits;
  }
};

struct StoredTransfer {
  UInt128 debit = 0;
  UInt128 credit = 0;
  std::uint64_t amount = 0;
  lockstep::Time time;
  UserData user_data{};
};

// With its ID, each record takes 128 bytes.
static_assert(sizeof(Account) == 112 && sizeof(StoredTransfer) == 112 && sizeof(Transfer) == 128);

struct Ledger {
  static constexpr auto name = "ledger.Ledger";
  /// Holds a window of about 120 million transfers. A batch that does not fit traps, and changes nothing.
  static constexpr std::uint64_t arena_bytes = 16ULL << 30U;
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<Open, Post, SetWindow, Release, GetBalance, GetTransfer, GetCounts, GetRange>;
  using Creates = lockstep::Creates<Open, SetWindow>;
  using PublicStreams = lockstep::PublicStreams<"history">;
  using Keys = lockstep::Keys<0, 0>;

  lockstep::HashMap<UInt128, Account> accounts;
  /// IDs ascend, so each insert uses nodes that are already in the cache.
  lockstep::Map<UInt128, StoredTransfer> transfers;
  UInt128 window_start = 0;  ///< One more than the highest ID that has left the window.
  std::uint64_t window_size = default_window;
  /// Has the lowest entries of `transfers`, in order. Its capacity exceeds the largest backlog and one more batch.
  /// A stream copies up to a quarter of its capacity when it grows, so a larger one would delay a request for longer.
  lockstep::HeldStream<16U << 20U, Posted> history;

  void on(const Open& m, lockstep::Context& cx) {
    if (m.accounts()->size() > largest_batch) return cx.refuse<Refused>(Reason::BatchTooLarge);
    std::array<Status, largest_batch> statuses;
    std::size_t count = 0;
    for (const NewAccount* account : *m.accounts()) statuses[count++] = open(*account, cx.now());
    cx.reply<Results>(std::span(statuses).first(count));
  }

  void on(const Post& m, lockstep::Context& cx) {
    if (m.transfers()->size() > largest_batch) return cx.refuse<Refused>(Reason::BatchTooLarge);
    if (history.size() >= largest_backlog) return cx.refuse<Refused>(Reason::Busy);

    const auto debit = [](const Transfer* transfer) { return to_number(transfer->debit()); };
    const auto credit = [](const Transfer* transfer) { return to_number(transfer->credit()); };
    std::array<Status, largest_batch> statuses;
    std::size_t count = 0;
    for (const Transfer* transfer : lockstep::prefetched(*m.transfers(), accounts, debit, credit))
      statuses[count++] = post(*transfer, cx.now());

    advance_window(count, cx);
    cx.reply<Results>(std::span(statuses).first(count));
  }

  void on(const SetWindow& m, lockstep::Context& cx) {
    if (m.transfers() == 0) return cx.refuse<Refused>(Reason::EmptyWindow);

    window_size = m.transfers();
    shrink_window(cx);
    cx.reply<Range>(history.oldest(), history.end());
  }

  void on(const Release& m, lockstep::Context& cx) {
    const auto position = lockstep::StreamPosition::parse(m.position()->string_view());
    if (!position || position->number > history.end().number) return cx.refuse<Refused>(Reason::UnknownPosition);

    if (position->number > evicted()) {
      const std::uint64_t count = position->number - evicted();
      if (count > largest_batch) return cx.refuse<Refused>(Reason::BatchTooLarge);

      history.release(position->number);
      // After a restore from a backup, the number can belong to another event, which was not stored yet.
      if (history.oldest() != *position) return cx.refuse<Refused>(Reason::UnknownPosition);
      for (std::uint64_t i = 0; i != count; ++i) transfers.erase(transfers.cbegin());
    }

    shrink_window(cx);
    cx.reply<Range>(history.oldest(), history.end());
  }

  void on(const GetBalance& m, lockstep::Query& q) const {
    const Account* const account = accounts.get_if(to_number(*m.account()));
    if (account == nullptr) return q.refuse<Refused>(Reason::NotFound);
    q.reply<Balance>(to_wide(account->debits), to_wide(account->credits));
  }

  void on(const GetTransfer& m, lockstep::Query& q) const {
    const UInt128 id = to_number(*m.id());
    const StoredTransfer* const stored = transfers.get_if(id);
    if (stored == nullptr) return q.refuse<Refused>(id < window_start ? Reason::TooOld : Reason::NotFound);
    q.reply<Posted>(to_transfer(id, *stored), stored->time.time_since_epoch().count());
  }

  void on(const GetCounts&, lockstep::Query& q) const { q.reply<Counts>(accounts.size(), transfers.size(), evicted()); }

  void on(const GetRange&, lockstep::Query& q) const { q.reply<Range>(history.oldest(), history.end()); }

  void invariants(lockstep::Invariants& check) const {
    std::map<UInt128, UInt128> debits, credits;
    for (const auto& [id, transfer] : transfers) {
      debits[transfer.debit] += transfer.amount;
      credits[transfer.credit] += transfer.amount;
      check("a transfer has one currency",
            accounts.at(transfer.debit).currency == accounts.at(transfer.credit).currency);
    }

    std::map<std::uint32_t, UInt128> currency_debits, currency_credits;
    for (const auto& [id, account] : accounts) {
      const bool is_equal = account.debits == debits[id] && account.credits == credits[id];
      const bool is_covered = account.debits >= debits[id] && account.credits >= credits[id];
      check("an account's totals match its transfers", evicted() == 0 ? is_equal : is_covered);
      check("no account has a forbidden overdraft", account.can_pay(0));
      currency_debits[account.currency] += account.debits;
      currency_credits[account.currency] += account.credits;
    }
    check("the debits of a currency equal its credits", currency_debits == currency_credits);

    const auto below_window = std::distance(transfers.begin(), transfers.lower_bound(window_start));
    check("the history holds the transfers below the window", std::cmp_equal(below_window, history.size()));
  }

 private:
  [[nodiscard]] std::uint64_t evicted() const { return history.oldest().number; }

  [[nodiscard]] Transfer to_transfer(UInt128 id, const StoredTransfer& stored) const {
    std::array<std::uint64_t, 8> user_data{};
    std::ranges::copy(stored.user_data, user_data.begin());
    const std::uint32_t currency = accounts.at(stored.debit).currency;
    return {to_wide(id), to_wide(stored.debit), to_wide(stored.credit), stored.amount, currency, user_data};
  }

  /// Publishes the lowest transfers of a window that has too many, but at most `limit`.
  void advance_window(std::uint64_t limit, lockstep::Context& cx) {
    const std::uint64_t in_window = transfers.size() - history.size();
    if (in_window <= window_size) return;

    auto lowest = std::as_const(transfers).lower_bound(window_start);
    for (std::uint64_t left = std::min(in_window - window_size, limit); left != 0; --left) {
      const auto& [id, stored] = *lowest;
      cx.publish<Posted>(history, to_transfer(id, stored), stored.time.time_since_epoch().count());
      window_start = id + 1;  // The window still has a higher ID, so this cannot overflow.
      ++lowest;
    }
  }

  /// Continues to shrink a window after SetWindow or an upgrade. It waits for the reader, so that Post is not refused.
  void shrink_window(lockstep::Context& cx) {
    if (history.size() < largest_batch) advance_window(largest_batch, cx);
  }

  Status open(const NewAccount& wanted, lockstep::Time now) {
    if (wanted.overdraft() > Overdraft::Allowed) return Status::Invalid;
    const Account account{0, 0, now, wanted.currency(), wanted.overdraft(), user_data_of(wanted)};
    return accounts.insert(to_number(wanted.id()), account) ? Status::Ok : Status::RepeatedId;
  }

  /// Makes all checks before the first change, because a failed transfer does not roll back its batch.
  Status post(const Transfer& transfer, lockstep::Time now) {
    const UInt128 id = to_number(transfer.id());
    const StoredTransfer stored{to_number(transfer.debit()), to_number(transfer.credit()), transfer.amount(), now,
                                user_data_of(transfer)};
    Account* const debit = accounts.get_if(stored.debit);
    Account* const credit = accounts.get_if(stored.credit);
    const Status status = id < window_start ? Status::TooOld : validate(transfer, debit, credit);
    // A repeated transfer must be reported as such, even if its first attempt has used up the funds.
    if (status != Status::Ok) return transfers.contains(id) ? Status::RepeatedId : status;
    if (!transfers.insert(id, stored)) return Status::RepeatedId;
    debit->debits += stored.amount;
    credit->credits += stored.amount;
    return Status::Ok;
  }

  static Status validate(const Transfer& transfer, const Account* debit, const Account* credit) {
    if (debit == nullptr || credit == nullptr) return Status::UnknownAccount;
    if (debit == credit || transfer.amount() == 0) return Status::Invalid;
    if (debit->currency != transfer.currency() || credit->currency != transfer.currency()) return Status::WrongCurrency;
    return debit->can_pay(transfer.amount()) ? Status::Ok : Status::InsufficientFunds;
  }
};

}  // namespace ledger
