// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A double-entry ledger in one actor. A request carries a batch of transfers, and each succeeds or fails alone. The
/// ledger keeps every successful transfer under the ID that its client chose, so a client can send it again at any
/// time. It does not remember a failed transfer. The records follow TigerBeetle's:
/// https://docs.tigerbeetle.com/reference/.
///
/// The ledger serves your own back ends, and admits no user with a signed token. docs/guides/making-it-fast.md explains
/// the design.

#include <lockstep/actor.hpp>

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <span>

#include "ledger_generated.h"

namespace ledger {

using lockstep::UInt128;
using UserData = lockstep::Array<std::uint64_t, 8>;

/// Bounds the time for which one request delays the others.
inline constexpr std::size_t largest_batch = 4096;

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
  /// Holds about 120 million transfers. A batch that does not fit traps, and changes nothing.
  static constexpr std::uint64_t arena_bytes = 16ULL << 30U;
  using Accepts = lockstep::Accepts<Open, Post, GetBalance, GetTransfer, GetCounts>;
  using Creates = lockstep::Creates<Open>;
  using Keys = lockstep::Keys<0, 0>;

  lockstep::HashMap<UInt128, Account> accounts;
  /// IDs should ascend, as those of UUID version 7 do. Each insert then uses nodes that are already in the cache.
  lockstep::Map<UInt128, StoredTransfer> transfers;

  void on(const Open& m, lockstep::Context& cx) {
    if (m.accounts()->size() > largest_batch) return cx.refuse<Refused>(Reason::BatchTooLarge);
    std::array<Status, largest_batch> statuses;
    std::size_t count = 0;
    for (const NewAccount* account : *m.accounts()) statuses[count++] = open(*account, cx.now());
    cx.reply<Results>(std::span(statuses).first(count));
  }

  void on(const Post& m, lockstep::Context& cx) {
    if (m.transfers()->size() > largest_batch) return cx.refuse<Refused>(Reason::BatchTooLarge);
    const auto debit = [](const Transfer* transfer) { return to_number(transfer->debit()); };
    const auto credit = [](const Transfer* transfer) { return to_number(transfer->credit()); };
    std::array<Status, largest_batch> statuses;
    std::size_t count = 0;
    for (const Transfer* transfer : lockstep::prefetched(*m.transfers(), accounts, debit, credit))
      statuses[count++] = post(*transfer, cx.now());
    cx.reply<Results>(std::span(statuses).first(count));
  }

  void on(const GetBalance& m, lockstep::Query& q) const {
    const Account* const account = accounts.get_if(to_number(*m.account()));
    if (account == nullptr) return q.refuse<Refused>(Reason::NotFound);
    q.reply<Balance>(to_wide(account->debits), to_wide(account->credits));
  }

  void on(const GetTransfer& m, lockstep::Query& q) const {
    const StoredTransfer* const stored = transfers.get_if(to_number(*m.id()));
    if (stored == nullptr) return q.refuse<Refused>(Reason::NotFound);
    std::array<std::uint64_t, 8> user_data{};
    std::ranges::copy(stored->user_data, user_data.begin());
    const Transfer transfer(*m.id(), to_wide(stored->debit), to_wide(stored->credit), stored->amount,
                            accounts.at(stored->debit).currency, user_data);
    q.reply<Posted>(transfer, stored->time.time_since_epoch().count());
  }

  void on(const GetCounts&, lockstep::Query& q) const { q.reply<Counts>(accounts.size(), transfers.size()); }

  void invariants(lockstep::Invariants& check) const {
    std::map<UInt128, UInt128> debits, credits;
    for (const auto& [id, transfer] : transfers) {
      debits[transfer.debit] += transfer.amount;
      credits[transfer.credit] += transfer.amount;
      check("a transfer has one currency",
            accounts.at(transfer.debit).currency == accounts.at(transfer.credit).currency);
    }
    for (const auto& [id, account] : accounts) {
      check("an account's totals match its transfers", account.debits == debits[id] && account.credits == credits[id]);
      check("no account has a forbidden overdraft", account.can_pay(0));
    }
  }

 private:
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
    const Status status = validate(transfer, debit, credit);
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
