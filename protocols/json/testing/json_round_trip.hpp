// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Checks the JSON conversion of arbitrary bytes. The seeded test and the fuzzer share it.

#include <span>
#include <string>
#include <vector>

#include "drawing_bfbs_generated.h"
#include "drawing_generated.h"
#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/encode.hpp"
#include "lockstep/detail/message_types.hpp"
#include "protocols/json/message_json.hpp"

namespace lockstep::drawing {

/// A Drawing with every field set, exactly as it is printed.
inline constexpr const char* full_drawing =
    R"({"options": {"limit": -9223372036854775808,"old": "o","color": "Red"},)"
    R"("figure": {"shape_type": "Label","shape": {"text": "ü\u0000\n\"\\"},)"
    R"("parts_type": ["Circle","Point","Caption","NONE"],"parts": [{"radius": 0},{"x": 1,"y": 2},"c",null]},)"
    R"("lists": {"circles": [{}],"names": ["",{"base64": "/w=="}],"points": [{"x": 3,"y": 4}],)"
    R"("flags": [true,false,2],"colors": ["Blue",-7]},)"
    R"("numbers": {"floats": [0.1,-0.0,1e-45,3.4028235e+38,7.038530691851209e-26,"nan","-inf"],)"
    R"("precise": 0.30000000000000004,"large": 18446744073709551615,"style": "Bold Hidden",)"
    R"("matrix": {"cells": [1.0,2.5],"corners": [{"x": 5,"y": 6}]}},)"
    R"("envelope": {"inner": {"options": {"limit": 1}},"extra": {"a": [-1,2.0,null,true],"b": {"c": "d"}}}})";

/// A Drawing with every kind of field, exactly as it is printed in the web style.
inline constexpr const char* web_drawing =
    R"({"options":{"limit":"-9223372036854775808","color":"Red"},)"
    R"("figure":{"shape_type":"Label","shape":{"text":"ü\u0000\n\"\\","fontSize":3},)"
    R"("parts_type":["Circle","Point","Caption"],"parts":[{"radius":0},{"x":1,"y":"2"},"c"]},)"
    R"("lists":{"circles":[],"names":[""],"points":[{"x":3,"y":"4"}],"flags":[true,false],"colors":["Blue"]},)"
    R"("numbers":{"floats":[0.1,-0.0],"precise":0.30000000000000004,"large":"18446744073709551615",)"
    R"("style":"Bold Hidden","matrix":{"cells":[1.0,2.5],"corners":[{"x":5,"y":"6"}]}},)"
    R"("envelope":{"inner":{"options":{"limit":"1"}},"extra":{"a":[-1,2.0,null,true],"b":{"c":"d"}}}})";

inline std::span<const std::byte> binary_schema() {
  return std::as_bytes(std::span(DrawingBinarySchema::data(), DrawingBinarySchema::size()));
}

template <Message M>
const fbs::Object& type_of() {
  static fbs::MessageTypes types;
  static const bool loaded = types.add(binary_schema()).has_value();
  LOCKSTEP_ASSERT(loaded, "the test schema must be valid");
  return *types.find(message_id<M>);
}

/// An encoded message holds only the canonical NaN, which is positive. See lockstep/detail/canonical_nan.hpp.
inline std::string without_nan_signs(std::string json) {
  for (auto at = json.find("\"-nan\""); at != std::string::npos; at = json.find("\"-nan\"", at)) json.erase(at + 1, 1);
  return json;
}

/// Returns false if `payload` fails verification. Otherwise checks that the message survives a JSON round trip and a
/// copy through MessageBuilder, and aborts if it does not.
inline bool check_round_trip(const std::vector<std::byte>& payload) {
  const fbs::Object& type = type_of<Drawing>();
  if (!fbs::verify_message(type, payload)) return false;
  const std::string json = fbs::message_to_json(type, payload);
  LOCKSTEP_ASSERT(json.size() <= fbs::max_json_bytes(payload.size()), "JSON must be proportional to its message");
  const auto parsed = fbs::message_from_json(type, json);
  LOCKSTEP_ASSERT(parsed.has_value(), "a printed message must parse");
  LOCKSTEP_ASSERT(fbs::message_to_json(type, *parsed) == json, "parsing must preserve a message");
  if (std::string web; fbs::append_json(web, type, payload, fbs::JsonStyle::web, fbs::max_json_bytes(0))) {
    for (const fbs::JsonStyle style : {fbs::JsonStyle::web, fbs::JsonStyle::exact})
      LOCKSTEP_ASSERT(fbs::message_from_json(type, web, style).has_value(), "the JSON of a reply must be valid input");
  }

  static MessageBuilder builder(4U << 20U);
  const auto copy = builder.encode<Drawing>(decode<Drawing>(payload.data()));
  LOCKSTEP_ASSERT(fbs::verify_message(type, copy), "a forwarded message must be valid");
  LOCKSTEP_ASSERT(
      json.contains("\"$raw\"") || without_nan_signs(fbs::message_to_json(type, copy)) == without_nan_signs(json),
      "forwarding must preserve a message");
  return true;
}

}  // namespace lockstep::drawing
