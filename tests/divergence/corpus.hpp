// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor with one handler for each known cause of nondeterminism. corpus_test.py states which tool catches each one.

#include <lockstep/actor.hpp>

#include <cstdint>

#include "corpus_generated.h"

namespace corpus {

using lockstep::Context;

struct Actor {
  static constexpr auto name = "corpus.Actor";
  using Accepts = lockstep::Accepts<Control, Harmless, HashOrder, HashHistory, AddressOrder, AddressValue, Clock,
                                    ClockDays, CycleCounter, Entropy, UninitialisedStack, UninitialisedHeap, Fma, Libm,
                                    ArgumentOrder, SortTies, Static, Threads, ThreadLocal, TimeZone, Variable,
                                    CrashOnGarbage, File, Backpressure, CoreCount, ErrorText, Fee, UnusedNull>;

  std::uint64_t sum = 0;

  void fold(auto value) { sum = sum * 31 + static_cast<std::uint64_t>(value); }

  void on(const Control&, Context& cx);
  void on(const Harmless&, Context& cx);
  void on(const HashOrder&, Context& cx);
  void on(const HashHistory&, Context& cx);
  void on(const AddressOrder&, Context& cx);
  void on(const AddressValue&, Context& cx);
  void on(const Clock&, Context& cx);
  void on(const ClockDays&, Context& cx);
  void on(const CycleCounter&, Context& cx);
  void on(const Entropy&, Context& cx);
  void on(const UninitialisedStack&, Context& cx);
  void on(const UninitialisedHeap&, Context& cx);
  void on(const Fma&, Context& cx);
  void on(const Libm&, Context& cx);
  void on(const ArgumentOrder&, Context& cx);
  void on(const SortTies&, Context& cx);
  void on(const Static&, Context& cx);
  void on(const Threads&, Context& cx);
  void on(const ThreadLocal&, Context& cx);
  void on(const TimeZone&, Context& cx);
  void on(const Variable&, Context& cx);
  void on(const CrashOnGarbage&, Context& cx);
  void on(const File&, Context& cx);
  void on(const Backpressure&, Context& cx);
  void on(const CoreCount&, Context& cx);
  void on(const ErrorText&, Context& cx);
  void on(const Fee&, Context& cx);
  void on(const UnusedNull&, Context&);
};

}  // namespace corpus
