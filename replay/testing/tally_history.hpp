// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A scripted actor, and a fixture that records its journal in a data directory.

#include <doctest/doctest.h>

#include "journal/testing/memory_disk.hpp"
#include "replay/core/data_directory.hpp"
#include "replay/testing/journal_directory.hpp"
#include "runtime/testing/purse.hpp"

namespace lockstep::testing {

struct Tally {
  static constexpr auto name = "tally";
  using Accepts = lockstep::Accepts<Do>;
  using Receives = lockstep::Receives<Pass, Alarm>;
  using Sends = lockstep::Sends<Pass>;
  enum Op : std::uint32_t { add, add_bias, relay, arm, disarm, raise, stop };

  static inline std::uint64_t bias = 0;  ///< A test changes it to make a replay diverge.

  std::uint64_t total = 0;
  TimerId alarm = TimerId::none;

  void on(const Do& m, Context& cx) {
    if (m.op() == add || m.op() == raise) total += m.a();
    if (m.op() == add_bias) total += bias;
    if (m.op() == relay) pass_on(static_cast<std::uint32_t>(m.a()), cx);
    if (m.op() == arm) alarm = cx.every<Alarm>(std::chrono::seconds(m.a()), 7U);
    if (m.op() == disarm) cx.cancel(alarm);
    if (m.op() == stop) cx.stop();
    if (m.op() != raise) return;
    cx.log("total is {}", total);
    throw std::runtime_error("too much");
  }
  void on(const Pass& m, Context& cx) {
    ++total;
    if (m.hops() > 1) pass_on(m.hops() - 1, cx);
  }
  void on(const Alarm&, Context& cx) {
    total += 100;
    pass_on(1, cx);
  }
  static void pass_on(std::uint32_t hops, Context& cx) { cx.send<Pass>(ref<Tally>(cx.self().key + 1), hops, 0U, 0U); }
};

/// Builds a journal for Tally actors, with one shard and at most two rounds of message delivery per batch. Each record
/// and each tick advances the time by one second from 1970.
struct TallyHistory {
  const Application& program = application<Tally, Purse>();
  MemoryJournal journal{genesis(program), program.schema_id(), 0};
  std::int64_t now_ns = 0;
  MemoryDisk disk;

  static Genesis genesis(const Application& of) {
    Genesis result({.shards = 1}, of.digest());
    result.max_rounds = 2;
    result.checkpoint_interval = 4;
    return result;
  }
  template <class A, class M, class... Fields>
  void send(std::uint64_t key, Fields... fields) {
    MessageBuilder builder(4096);
    journal.add({ref<A>(key).address(), message_id<M>}, builder.encode<M>(fields...), now_ns += 1'000'000'000);
  }
  void add(std::uint64_t key, Tally::Op op, std::uint64_t a = 0) { send<Tally, Do>(key, std::uint32_t{op}, a, 0U, ""); }
  void seal() { journal.seal(now_ns); }
  void batch(std::uint64_t key, Tally::Op op, std::uint64_t a = 0) {
    add(key, op, a);
    seal();
  }
  void tick(int count = 1) {
    for (; count != 0; --count) journal.seal(now_ns += 1'000'000'000);
  }
  DataDirectory write(const std::set<std::uint64_t>& snapshots = {}) {
    const auto written = write_data_directory(disk, "data", program, journal, snapshots);
    REQUIRE_MESSAGE(written, written.error().message);
    return DataDirectory::open(disk, "data").value();
  }
};

}  // namespace lockstep::testing
