// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets the same code run a request on its own or as one step of a Transaction.

#include <lockstep/actor.hpp>

#include <ranges>
#include <string_view>
#include <tuple>

#include "kv_generated.h"

namespace kv {

template <class... M>
struct RequestList {
  using Accepts = lockstep::Accepts<M..., Transaction>;

  /// Calls `visitor` with the step's request. Returns false if the request has an unknown type.
  static bool visit(const Step& step, const auto& visitor) {
    return ((step.request_as<M>() != nullptr && (visitor(*step.request_as<M>()), true)) || ...);
  }
  /// Returns the union tag for a lockstep::message_id.
  static Request tag_of(std::uint32_t message_type) {
    Request tag = Request::NONE;
    ((tag = message_type == lockstep::message_id<M> ? RequestTraits<M>::enum_value : tag), ...);
    return tag;
  }
};
using Requests = RequestList<Set, Get, Del, Exists, IncrBy, Mget, Mset, Expire, Persist, Ttl, Size, Flush>;

/// Receives the reply of one step.
struct StepOutput {
  flatbuffers::FlatBufferBuilder& fbb;
  flatbuffers::Offset<StepResult> result = {};

  template <class Field>
  auto encode(const Field& field) {
    if constexpr (std::same_as<Field, std::string_view>) {
      return fbb.CreateString(field);
    } else if constexpr (std::ranges::range<Field>) {
      return fbb.CreateVectorOfStrings(field.begin(), field.end());
    } else if constexpr (std::is_scalar_v<Field>) {
      return field;
    } else {
      return field(fbb);
    }
  }
};

template <class M>
void reply(lockstep::Context& cx, const auto&... fields) {
  cx.reply<M>(fields...);
}

template <class M>
void reply(StepOutput& out, const auto&... fields) {
  const auto create = [&](auto... encoded) { return M::Traits::Create(out.fbb, encoded...); };
  // Braces fix the order of evaluation, so every compiler produces the same bytes.
  const auto response = std::apply(create, std::tuple{out.encode(fields)...});
  out.result = CreateStepResult(out.fbb, ResponseTraits<M>::enum_value, response.Union());
}

}  // namespace kv
