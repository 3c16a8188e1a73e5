#pragma once
#include <lockstep/actor.hpp>

#include "messages_bfbs_generated.h"
#include "messages_generated.h"

namespace project_name {

// Any client can send the messages in Accepts to any key. A user with a signed token may use only the actor whose key
// is the user's principal. Every other client may use all actors, so a node with users must not admit anonymous
// clients. A refused request creates no actor.
bool may_use(const auto& context) {
  return !lockstep::is_user(context.principal()) || context.self().key == context.principal();
}

// There is one Counter for each 64-bit key. Its fields are durable and replicated.
struct Counter {
  static constexpr auto name = "project_name.Counter";  // Stored in the journal. Never change it.
  using Schema = AddBinarySchema;
  using Accepts = lockstep::Accepts<Add, Get>;
  using Replies = lockstep::Replies<lockstep::ReplyTo<Add, Total, lockstep::Refusal<NotAllowed>>,
                                    lockstep::ReplyTo<Get, Total, lockstep::Refusal<NotAllowed>>>;

  std::uint64_t total = 0;
  std::uint64_t added = 0;  // The sum of all Add requests.

  void on(const Add& m, lockstep::Context& cx);
  void on(const Get& m, lockstep::Query& q) const;
  void invariants(lockstep::Invariants& check) const;
};

}  // namespace project_name
