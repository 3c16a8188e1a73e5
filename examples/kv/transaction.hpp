// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets the same code run a request on its own or as one step of a Transaction.

#include <lockstep/actor.hpp>

#include <ranges>
#include <string_view>
#include <tuple>

#include "kv_generated.h"

namespace kv {

template <class M, class... Listed>
concept OneOf = (std::same_as<M, Listed> || ...);
/// The messages that are handled as queries, and are therefore not journaled.
template <class M>
concept ReadOnly = OneOf<M, Get, Exists, Mget, Ttl, Size, ReadOnlyTransaction>;

template <class... M>
struct RequestList {
  using Accepts = lockstep::Accepts<M..., Transaction, ReadOnlyTransaction>;

  static bool is_read_only(std::uint32_t message_type) {
    return ((ReadOnly<M> && message_type == lockstep::message_id<M>) || ...);
  }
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
void reply(OneOf<lockstep::Context, lockstep::Query> auto& cx, const auto&... fields) {
  cx.template reply<M>(fields...);
}

template <class M>
void reply(StepOutput& out, const auto&... fields) {
  const auto create = [&](auto... encoded) { return M::Traits::Create(out.fbb, encoded...); };
  // Braces fix the order of evaluation, so every compiler produces the same bytes.
  const auto response = std::apply(create, std::tuple{out.encode(fields)...});
  out.result = CreateStepResult(out.fbb, ResponseTraits<M>::enum_value, response.Union());
}

/// Calls `run(request, output)` for each step, and replies with the results. A step without a reply yields Nil.
void run_steps(const auto& transaction, auto& cx, const auto& run) {
  const auto run_step = [&](const Step* step) {
    return [&run, step](flatbuffers::FlatBufferBuilder& fbb) {
      StepOutput out{fbb};
      Requests::visit(*step, [&](const auto& request) { run(request, out); });
      if (out.result.IsNull()) reply<Nil>(out);
      return out.result;
    };
  };
  reply<Results>(cx,
                 std::views::transform(*transaction.steps(), run_step));  // Runs each step as it encodes the result.
}

}  // namespace kv
