// SPDX-License-Identifier: Apache-2.0
#pragma once

/// QueryRunner runs read-only handlers on the actors of one ActorHost. A query is not journaled, so it must leave the
/// state as it was. Call only between handlers, on the executor's thread.

#include "lockstep/application.hpp"
#include "lockstep/detail/delivery.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/queries/global_queries.hpp"

namespace lockstep {

class QueryRunner {
 public:
  /// A GlobalQuery reads other actors through `directory`. The referenced objects must outlive this one.
  QueryRunner(const Application& application, const HashSecret& hash_secret, ActorHost& host,
              ActorDirectory* directory);

  /// Runs a query on the current state. Returns its first reply, a failure report or an empty reply. The result is
  /// valid until the next handler or query.
  [[nodiscard]] const EffectHeader& reply(const Delivery& query);

  /// Runs a function supplied by lockstep as a query on `actor`, so that failures in any application code that it calls
  /// are caught. Stream reads use this to call may_read(). Returns the kind of failure, or TrapKind::none. Discards any
  /// replies.
  [[nodiscard]] TrapKind inspect(const Actor& actor, const Handler& handler, const Delivery& query);

 private:
  [[nodiscard]] TrapKind run(const Actor& actor, const Handler& handler, const Delivery& query);
  [[nodiscard]] TrapKind run_on_initial_state(const ActorType& type, const Handler& handler, const Delivery& query);
  void interrupt_objects(TrapKind trap, const Handler& handler, const Delivery& query);
  void call(const Handler& handler, const std::byte* root, const Delivery& query);

  const Application& application_;
  ActorHost& host_;
  Arena& arena_;
  HandlerEnvironment& environment_;
  ActorDirectory* directory_;
  ShardMemory empty_actor_;  // Holds one empty arena, for queries on actors that do not exist.
};

}  // namespace lockstep
