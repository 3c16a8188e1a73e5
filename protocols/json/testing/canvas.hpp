// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor whose messages use every kind of field.

#include <stdexcept>

#include "drawing_generated.h"
#include "lockstep/actor.hpp"

namespace lockstep::drawing {

struct Canvas {
  static constexpr auto name = "test.Canvas";
  using Accepts = lockstep::Accepts<lockstep::ForUsers<Drawing, Search, Index, Entry, Rank>>;
  using Receives = lockstep::Receives<Options>;
  using PublicStreams = lockstep::PublicStreams<lockstep::for_users("drawings")>;
  using Keys = lockstep::Keys<0, 9>;

  Stream<4096, Drawing> drawings;

  void on(const Drawing& m, Context& cx) {
    cx.publish<Drawing>(drawings, m);
    cx.reply<Drawing>(m);
  }
  void on(const Search& m, Query& q) const { q.reply<Search>(m); }
  void on(const Index&, Context&) {}
  void on(const Entry&, Context&) { throw std::runtime_error("injected failure"); }
  void on(const Rank&, Context& cx) { cx.stop(); }
  void on(const Options&, Context&) {}

  [[nodiscard]] bool may_read(std::string_view, const Query& q) const { return q.principal() != 13; }
};

}  // namespace lockstep::drawing
