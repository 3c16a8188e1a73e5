#pragma once
#include <lockstep/actor.hpp>

#include "messages_generated.h"

namespace project_name {

// There is one Counter for each 64-bit key. Its fields are durable and replicated.
struct Counter {
  static constexpr auto name = "project_name.Counter";  // Stored in the journal. Never change it.
  // Your services may send both. A user with a signed token may only read the counter whose key is the user's
  // principal.
  using Accepts = lockstep::Accepts<Add, lockstep::ForOwner<Get>>;
  using Replies = lockstep::Replies<lockstep::ReplyTo<Add, Total>, lockstep::ReplyTo<Get, Total>>;

  std::uint64_t total = 0;
  std::uint64_t added = 0;  // The sum of all Add requests.

  void on(const Add& m, lockstep::Context& cx);
  void on(const Get& m, lockstep::Query& q) const;
  void invariants(lockstep::Invariants& check) const;
};

}  // namespace project_name
