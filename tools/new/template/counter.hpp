#pragma once
#include <lockstep/actor.hpp>

#include "messages_bfbs_generated.h"
#include "messages_generated.h"

namespace project_name {

// There is one Counter for each 64-bit key. Its fields are durable and replicated.
struct Counter {
  static constexpr auto name = "project_name.Counter";  // Stored in the journal. Never change it.
  using Schema = AddBinarySchema;
  using Accepts = lockstep::Accepts<Add, Get>;

  std::uint64_t total = 0;

  void on(const Add& m, lockstep::Context& cx) {
    total += m.amount();
    cx.reply<Total>(total);
  }
  void on(const Get&, lockstep::Query& q) const { q.reply<Total>(total); }
};

}  // namespace project_name
