// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A ledger that keeps only balances, and publishes each posting to a HeldStream. Two examples use it.
///
/// In docs/guides/history.md, postings arrive as Post requests, and a worker moves the events to SQL. In
/// docs/guides/kafka.md, they arrive as the records of a topic, whose offsets the actor stores together with the
/// balances. A worker moves the events to another topic.

#include <lockstep/actor.hpp>

#include <compare>
#include <cstdint>
#include <string_view>

#include "accounts_generated.h"

namespace accounts {

using Money = lockstep::Fixed<2>;

/// Returns true if `client` may act as a worker, which must be client number 1 in the node's credentials file.
/// Anonymous clients are accepted too, because on a node without credentials all clients are anonymous.
inline bool is_worker(lockstep::Principal client) {
  return client == 1 || client == lockstep::anonymous;
}

struct TopicPartition {
  lockstep::String topic;
  std::uint32_t partition = 0;
  auto operator<=>(const TopicPartition&) const = default;
};

struct Ledger {
  static constexpr auto name = "accounts.Ledger";
  static constexpr bool queries_initial_state = true;
  using Accepts = lockstep::Accepts<Post, Apply, GetOffset, Release, GetRange, GetBalance>;
  using PublicStreams = lockstep::PublicStreams<"events">;
  using Keys = lockstep::Keys<0, 0>;

  /// An upper bound. A topic's name has at most 249 bytes, and the consumer truncates an error to 200.
  static constexpr std::uint64_t max_event_bytes = 1024;

  lockstep::Map<std::uint64_t, Money> balances;
  lockstep::Map<TopicPartition, std::uint64_t> next_offsets;
  /// Identifies the last record of each partition, so that the consumer can detect a replaced topic.
  lockstep::Map<TopicPartition, std::uint64_t> fingerprints;
  lockstep::HeldStream<1U << 20U, Posted, Rejected> events;

  using Metrics = lockstep::Metrics<lockstep::Sum<"accounts_open", &Ledger::balances>>;

  /// Changes a balance and publishes the posting in one atomic step.
  void on(const Post& m, lockstep::Context& cx) {
    if (!is_worker(cx.principal())) return cx.refuse<Refused>(Reason::NotWorker);
    const Money amount = m.amount();
    if (amount == Money{}) return cx.refuse<Refused>(Reason::ZeroAmount);
    const Money balance = balances.get(m.account(), Money{}) + amount;  // An overflow traps.
    if (balance < Money{}) return cx.refuse<Refused>(Reason::InsufficientFunds);
    if (!events.has_room(max_event_bytes)) return cx.refuse<Refused>(Reason::Busy);
    balances[m.account()] = balance;
    cx.publish<Posted>(events, /*topic=*/"", /*partition=*/0U, /*offset=*/0U, m.account(), balance, amount);
    cx.reply<Balance>(balance);
  }

  /// Applies the records that are new, until the stream is full. Replies with the offset from which to continue.
  void on(const Apply& m, lockstep::Context& cx) {
    if (!is_worker(cx.principal())) return cx.refuse<Refused>(Reason::NotWorker);
    const TopicPartition partition{m.topic()->string_view(), m.partition()};
    std::uint64_t& next = next_offsets[partition];
    std::uint64_t& fingerprint = fingerprints[partition];
    if (m.start() > next) return cx.reply<Offset>(next, fingerprint);  // Earlier records are missing.
    for (const Record* record : *m.records()) {
      if (record->offset() < next) continue;
      if (!events.has_room(max_event_bytes)) break;
      if (record->entry() == nullptr) {
        cx.publish<Rejected>(events, m.topic(), m.partition(), record->offset(), record->error());
      } else if (!apply_entry(m, record->offset(), *record->entry(), cx)) {
        return;
      }
      next = record->offset() + 1;
      fingerprint = record->fingerprint();
    }
    cx.reply<Offset>(next, fingerprint);
  }

  /// Drops the events up to a position. Replies with the number of events after that position.
  void on(const Release& m, lockstep::Context& cx) {
    if (!is_worker(cx.principal())) return cx.refuse<Refused>(Reason::NotWorker);
    const auto position = lockstep::StreamPosition::parse(m.position()->string_view());
    if (!position || position->number > events.end().number) return cx.refuse<Refused>(Reason::UnknownPosition);
    if (position->number > events.oldest().number) {
      events.release(position->number);
      // After a restore from a backup, the number can belong to another event, which was not delivered yet.
      if (events.oldest() != *position) return cx.refuse<Refused>(Reason::UnknownPosition);
    }
    cx.reply<Backlog>(events.end().number - position->number);
  }

  void on(const GetOffset& m, lockstep::Query& q) const {
    const TopicPartition partition{m.topic()->string_view(), m.partition()};
    q.reply<Offset>(next_offsets.get(partition, 0), fingerprints.get(partition, 0));
  }

  void on(const GetRange&, lockstep::Query& q) const { q.reply<Range>(events.oldest(), events.end()); }

  void on(const GetBalance& m, lockstep::Query& q) const { q.reply<Balance>(balances.get(m.account(), Money{})); }

  bool may_read(std::string_view, const lockstep::Query& q) const { return is_worker(q.principal()); }

 private:
  /// Applies one entry. Returns false if it has refused the request.
  ///
  /// Publishing Rejected is the fast way to reject an entry. A refusal or a trap undoes the whole request, and the
  /// consumer then needs several requests to find the record that caused it.
  bool apply_entry(const Apply& m, std::uint64_t offset, const Entry& entry, lockstep::Context& cx) {
    if (entry.amount() == Money{}) {
      cx.refuse<Refused>(Reason::ZeroAmount);
      return false;
    }
    const Money balance = balances.get(entry.account(), Money{}) + entry.amount();  // An overflow traps.
    if (balance < Money{}) {
      cx.publish<Rejected>(events, m.topic(), m.partition(), offset, "insufficient funds");
    } else {
      balances[entry.account()] = balance;
      cx.publish<Posted>(events, m.topic(), m.partition(), offset, entry.account(), balance, entry.amount());
    }
    return true;
  }
};

}  // namespace accounts
