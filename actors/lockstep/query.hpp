// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Query is the context of a read-only handler, `void on(const M&, Query&) const`. Queries run between batches of
/// writes and are not journaled. A Query is valid only during the call, on the thread that runs the handler.

#include "lockstep/context.hpp"

namespace lockstep {

class Query {
 public:
  Query(const Delivery& delivery, EffectStage& stage) : delivery_(delivery), stage_(stage) {}
  Query(const Query&) = delete;
  Query& operator=(const Query&) = delete;

  /// Returns the time at which the query arrived, but no earlier time than that of the last executed batch. The time
  /// stops just before the deadline of a timer that has not fired. In may_read(), returns the time of that batch.
  [[nodiscard]] Time now() const { return Time(Duration(delivery_.stamp_ns)); }
  [[nodiscard]] Address self() const { return delivery_.target; }
  /// Returns the client that is reading, or `anonymous` if it presented no credential.
  [[nodiscard]] Principal principal() const { return delivery_.principal; }

  template <Message M, class... Args>
  void reply(const Args&... fields) {
    stage_.add<M>(fields...);
  }
  template <Message M>
  void reply(const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { reply<M>(fields...); });
  }

  /// Refuses the query with the error M, as Context::refuse() does.
  template <Message M, class... Args>
  void refuse(const Args&... fields) {
    stage_.refuse<M>(fields...);
  }
  template <Message M>
  void refuse(const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { refuse<M>(fields...); });
  }

 private:
  friend struct detail::ReplyCheck;

  const Delivery& delivery_;
  EffectStage& stage_;
};

}  // namespace lockstep
