// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Key-value store for Redis clients. Expiry uses command timestamps, so a key expires at the same journal
/// position on every replica and in every replay.

#include <lockstep/actor.hpp>

#include <algorithm>
#include <charconv>
#include <chrono>
#include <cstdint>
#include <optional>
#include <ranges>
#include <string_view>
#include <utility>

#include "examples/kv/redis/resp.hpp"
#include "kv_generated.h"
#include "transaction.hpp"

namespace kv {

using lockstep::Context;

/// Key of the `expiries` map. The serial number distinguishes keys that expire at the same time.
struct Expiry {
  std::int64_t at_ms = 0;  ///< The last Unix time at which the key exists, or 0 if the key never expires.
  std::uint64_t serial = 0;
  friend auto operator<=>(const Expiry&, const Expiry&) = default;
};

struct Entry {
  lockstep::String value;
  Expiry expiry;

  [[nodiscard]] bool has_expired(std::int64_t now_ms) const { return expiry.at_ms != 0 && expiry.at_ms < now_ms; }
};

/// Number of databases. Each is an actor, keyed by the number that SELECT takes.
inline constexpr std::uint32_t databases = 16;

struct Database {
  static constexpr auto name = "kv.Database";
  static constexpr std::uint64_t arena_bytes = std::uint64_t{4} << 30;
  static constexpr bool queries_initial_state = true;  // A database that was never written is empty.
  using Accepts = Requests::Accepts;
  using Receives = lockstep::Receives<Sweep>;
  using Keys = lockstep::Keys<0, databases - 1>;

  lockstep::HashMap<lockstep::String, Entry> entries;
  lockstep::Map<Expiry, lockstep::String> expiries;  // Keys by expiry time.
  std::uint64_t next_serial = 0;
  lockstep::TimerId sweep_timer = lockstep::TimerId::none;
  std::int64_t sweep_at_ms = 0;  // The expiry time that sweep_timer waits for, or 0.

  template <class... Ms>
  using PrefetchKeyOf = lockstep::Prefetches<lockstep::Prefetch<&Database::entries, &Ms::key>...>;
  using Prefetches = PrefetchKeyOf<Get, Set, IncrBy, Expire, Persist, Ttl>;

  template <class M>
    requires(!ReadOnly<M>)
  void on(const M& m, Context& cx) {
    run(m, time_ms(cx), cx);
    schedule_sweep(cx);
  }

  template <ReadOnly M>
  void on(const M& m, lockstep::Query& query) const {
    run(m, time_ms(query), query);
  }

 private:
  static constexpr int sweep_keys = 256;  ///< Maximum keys expired per timer call, to avoid stalling requests.

  void run(const Transaction& m, std::int64_t now_ms, Context& cx) {
    run_steps(m, cx, [&](const auto& request, StepOutput& out) { this->run(request, now_ms, out); });
  }

  void run(const ReadOnlyTransaction& m, std::int64_t now_ms, lockstep::Query& query) const {
    run_steps(m, query, [&]<class M>(const M& request, StepOutput& out) {
      if constexpr (ReadOnly<M>) this->run(request, now_ms, out);
    });
  }

  void run(const Set& m, std::int64_t now_ms, auto& out) {
    std::int64_t at_ms = 0;
    if (m.ttl_ms() > 0 && __builtin_add_overflow(m.from_epoch() ? 0 : now_ms, m.ttl_ms(), &at_ms))
      return reply<Failure>(out, Fault::InvalidExpiry);
    const std::string_view key = m.key()->string_view();
    Entry* entry = find(key, now_ms);
    const bool present = entry != nullptr;
    const bool wanted = m.condition() == Condition::Always || (m.condition() == Condition::IfPresent) == present;
    if (m.want_old()) {
      reply_value(out, entry);
    } else if (wanted) {
      reply<Ok>(out);
    } else {
      reply<Nil>(out);
    }
    if (!wanted) return;
    Entry& target = present ? *entry : entries[key];
    target.value.assign(m.value()->string_view());
    if (!m.keep_ttl()) set_expiry(key, target, at_ms);
  }

  void run(const Get& m, std::int64_t now_ms, auto& out) const {
    reply_value(out, find(m.key()->string_view(), now_ms));
  }

  void run(const Del& m, std::int64_t now_ms, auto& out) {
    std::int64_t removed = 0;
    for (const auto* key : *m.keys()) {
      if (const Entry* entry = find(key->string_view(), now_ms)) {
        erase(key->string_view(), entry->expiry);
        ++removed;
      }
    }
    reply<Integer>(out, removed);
  }

  void run(const Exists& m, std::int64_t now_ms, auto& out) const {
    std::int64_t present = 0;
    for (const auto* key : *m.keys()) present += find(key->string_view(), now_ms) != nullptr ? 1 : 0;
    reply<Integer>(out, present);
  }

  void run(const IncrBy& m, std::int64_t now_ms, auto& out) {
    const std::string_view key = m.key()->string_view();
    Entry* entry = find(key, now_ms);
    const std::optional<std::int64_t> old = entry == nullptr ? 0 : lockstep::resp::parse_integer(entry->value.view());
    if (!old) return reply<Failure>(out, Fault::NotAnInteger);
    std::int64_t sum = 0;
    if (__builtin_add_overflow(*old, m.by(), &sum)) return reply<Failure>(out, Fault::Overflow);
    char digits[24];
    const auto end = std::to_chars(digits, digits + sizeof digits, sum).ptr;
    (entry == nullptr ? entries[key] : *entry).value.assign({digits, end});
    reply<Integer>(out, sum);
  }

  void run(const Mget& m, std::int64_t now_ms, auto& out) const {
    const auto value = [&](const flatbuffers::String* key) {
      const Entry* entry = find(key->string_view(), now_ms);
      return entry == nullptr ? std::string_view("") : entry->value.view();
    };
    const auto presence = [&](flatbuffers::FlatBufferBuilder& fbb) {
      std::uint8_t* present = nullptr;
      const auto made = fbb.CreateUninitializedVector(m.keys()->size(), &present);
      for (const auto* key : *m.keys()) *present++ = find(key->string_view(), now_ms) != nullptr ? 1 : 0;
      return made;
    };
    reply<Values>(out, std::views::transform(*m.keys(), value), presence);
  }

  void run(const Mset& m, std::int64_t, auto& out) {
    const auto& pairs = *m.pairs();
    for (flatbuffers::uoffset_t i = 0; i + 1 < pairs.size(); i += 2) {
      Entry& entry = entries[pairs[i]->string_view()];
      entry.value.assign(pairs[i + 1]->string_view());
      set_expiry(pairs[i]->string_view(), entry, 0);
    }
    reply<Ok>(out);
  }

  void run(const Expire& m, std::int64_t now_ms, auto& out) {
    std::int64_t at_ms = 0;
    if (__builtin_add_overflow(now_ms, m.ttl_ms(), &at_ms)) return reply<Failure>(out, Fault::InvalidExpiry);
    const std::string_view key = m.key()->string_view();
    Entry* entry = find(key, now_ms);
    if (entry == nullptr) return reply<Integer>(out, 0);
    const std::int64_t old_ms = entry->expiry.at_ms;
    if (old_ms == 0 ? m.xx() || m.gt() : m.nx() || (m.gt() && at_ms <= old_ms) || (m.lt() && at_ms >= old_ms))
      return reply<Integer>(out, 0);
    if (at_ms <= now_ms) {
      erase(key, entry->expiry);
    } else {
      set_expiry(key, *entry, at_ms);
    }
    reply<Integer>(out, 1);
  }

  void run(const Persist& m, std::int64_t now_ms, auto& out) {
    Entry* entry = find(m.key()->string_view(), now_ms);
    reply<Integer>(out, entry != nullptr && entry->expiry.at_ms != 0 ? 1 : 0);
    if (entry != nullptr) set_expiry(m.key()->string_view(), *entry, 0);
  }

  /// Replies -2 if the key does not exist and -1 if it has no expiry.
  void run(const Ttl& m, std::int64_t now_ms, auto& out) const {
    const Entry* entry = find(m.key()->string_view(), now_ms);
    if (entry == nullptr) return reply<Integer>(out, -2);
    if (entry->expiry.at_ms == 0) return reply<Integer>(out, -1);
    const std::int64_t left_ms = entry->expiry.at_ms - now_ms;
    reply<Integer>(out, m.unit() == Unit::Seconds ? (left_ms / 500 + 1) / 2 : left_ms);
  }

  void run(const Size&, std::int64_t, auto& out) const {
    reply<Integer>(out, static_cast<std::int64_t>(entries.size()));
  }

  void run(const Flush&, std::int64_t, auto& out) {
    entries.clear();
    expiries.clear();
    reply<Ok>(out);
  }

  void run(const Sweep&, std::int64_t now_ms, Context&) {
    sweep_at_ms = 0;
    for (int budget = sweep_keys; budget > 0 && !expiries.empty(); --budget) {
      const auto due = expiries.cbegin();
      if (due->first.at_ms >= now_ms) break;
      erase(due->second, due->first);
    }
  }

  static std::int64_t time_ms(const auto& cx) { return cx.now().time_since_epoch().count() / 1'000'000; }

  /// Returns the entry, or null if it is missing or expired.
  const Entry* find(std::string_view key, std::int64_t now_ms) const {
    const Entry* entry = entries.peek(key);
    return entry == nullptr || entry->has_expired(now_ms) ? nullptr : entry;
  }
  /// Like the const overload, but also erases an expired entry.
  Entry* find(std::string_view key, std::int64_t now_ms) {
    Entry* entry = entries.get_if(key);
    if (entry == nullptr || !entry->has_expired(now_ms)) return entry;
    erase(key, entry->expiry);
    return nullptr;
  }

  void erase(std::string_view key, Expiry expiry) {
    entries.erase(key);
    if (expiry.at_ms != 0) expiries.erase(expiry);
  }

  static void reply_value(auto& out, const Entry* entry) {
    if (entry == nullptr) return reply<Nil>(out);
    reply<Bulk>(out, entry->value.view());
  }

  void set_expiry(std::string_view key, Entry& entry, std::int64_t at_ms) {
    if (entry.expiry.at_ms != 0) expiries.erase(std::exchange(entry.expiry, {}));
    if (at_ms == 0) return;
    entry.expiry = {at_ms, next_serial++};
    expiries[entry.expiry].assign(key);
  }

  /// Sets the timer that deletes expired keys, unless it already fires by the earliest expiry. The timer adds a journal
  /// batch at the moment of expiry, and no query sees that moment before the timer has fired. A key that a query has
  /// seen as expired therefore cannot reappear after a failover.
  void schedule_sweep(Context& cx) {
    if (expiries.empty()) return;
    const std::int64_t earliest_ms = expiries.cbegin()->first.at_ms;
    if (sweep_at_ms != 0 && sweep_at_ms <= earliest_ms) return;
    cx.cancel(sweep_timer);
    sweep_at_ms = earliest_ms;
    constexpr std::int64_t day_ms = 86'400'000;  // Caps the delay, which could otherwise overflow in nanoseconds.
    const std::chrono::milliseconds deadline(std::min(earliest_ms, time_ms(cx) + day_ms) + 1);
    sweep_timer = cx.at<Sweep>(std::max(cx.now(), lockstep::Time(deadline)));
  }
};

}  // namespace kv
