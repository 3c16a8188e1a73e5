// SPDX-License-Identifier: Apache-2.0
#include "protocols/json/message_json.hpp"

#include <doctest/doctest.h>

#include <random>

#include "base/testing/results.hpp"
#include "protocols/json/json_document.hpp"
#include "protocols/json/testing/json_round_trip.hpp"

namespace lockstep::message_json_test {

using namespace drawing;
using drawing::Envelope;
using namespace shapes;
using Bytes = std::vector<std::byte>;

template <class M, class... Args>
Bytes encoded(const Args&... args) {
  MessageBuilder builder(65537);
  const auto bytes = builder.encode<M>(args...);
  return {bytes.begin(), bytes.end()};
}

template <class M>
std::string printed(const Bytes& payload) {
  return fbs::verify_message(type_of<M>(), payload) ? fbs::message_to_json(type_of<M>(), payload) : "rejected";
}

/// Returns the JSON of the message that `args` build, or the reason for the trap.
template <class M, class... Args>
std::string built(const Args&... args) {
  try {
    return printed<M>(encoded<M>(args...));
  } catch (const TrapError& trap) {
    detail::clear_trap();
    return trap.what;
  }
}

template <class M>
Result<Bytes> parsed(std::string_view json) {
  return fbs::message_from_json(type_of<M>(), json);
}

/// Builds an Envelope without the SDK's checks and alignment, as another client library would.
Bytes foreign_envelope(const std::vector<std::uint8_t>* inner, const std::vector<std::uint8_t>* extra) {
  flatbuffers::FlatBufferBuilder fbb;
  fbb.Finish(CreateEnvelopeDirect(fbb, inner, extra), DrawingIdentifier());
  const auto bytes = std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize()));
  return {bytes.begin(), bytes.end()};
}

TEST_CASE("an optional scalar takes a value, an optional or nothing") {
  CHECK(built<Options>(0, Color::Green) == R"({"limit": 0,"color": "Green"})");
  CHECK(built<Options>(absent, std::nullopt) == "{}");
  CHECK(built<Options>(std::optional<std::int64_t>(7), std::optional<Color>()) == R"({"limit": 7})");
  CHECK_FALSE(encodable<Options, double, Absent>);
  CHECK_FALSE(encodable<Circle, Absent>);
}

TEST_CASE("vectors are built from ranges and tuples") {
  auto odd = std::views::iota(0, 4) | std::views::filter([](int i) { return i % 2 == 1; });
  CHECK(built<Lists>(odd | std::views::transform([](int i) { return table<Circle>(i); }),
                     std::tuple("a", std::string("b")), odd | std::views::transform([](int i) { return Point(0, i); }),
                     std::vector{true, false}, std::array{Color::Red}) ==
        R"({"circles": [{"radius": 1},{"radius": 3}],"names": ["a","b"],"points": [{"x": 0,"y": 1},{"x": 0,"y": 3}],)"
        R"("flags": [true,false],"colors": ["Red"]})");
}

TEST_CASE("unions are built from tables, structs and strings") {
  const std::vector<std::variant<Point, std::string>> parts{Point(1, 2), "c"};
  CHECK(built<Figure>(Shape::Label, table<Label>("a", std::uint8_t{9}), std::array{Shape::Point, Shape::Caption},
                      parts) == R"({"shape_type": "Label","shape": {"text": "a","fontSize": 9},)"
                                R"("parts_type": ["Point","Caption"],"parts": [{"x": 1,"y": 2},"c"]})");
}

TEST_CASE("structs with arrays are messages") {
  CHECK(built<Matrix>(std::array{1.0F, 2.0F}, std::array{Point(3, 4)}) ==
        R"({"cells": [1.0,2.0],"corners": [{"x": 3,"y": 4}]})");
  CHECK(encoded<Page>(Page()) == Bytes(2000));
}

TEST_CASE("a nested buffer shares no vtable with its enclosing message") {
  const auto options = table<Options>(1, absent);
  const auto inner = table<Drawing>(options, absent, absent, absent, absent);
  CHECK(built<Drawing>(options, absent, absent, absent, table<Envelope>(inner, absent)) ==
        R"({"options": {"limit": 1},"envelope": {"inner": {"options": {"limit": 1}}}})");
}

TEST_CASE("vectors with a key are sorted") {
  const auto* sorted = R"({"entries": [{"name": "a"},{"name": "b"}],"ranks": [{"score": -1},{"score": 2}]})";
  CHECK(built<drawing::Index>(std::tuple(table<Entry>("b"), table<Entry>("a")), std::array{Rank(2), Rank(-1)}) ==
        sorted);
  CHECK(printed<drawing::Index>(must(parsed<drawing::Index>(
            R"({"entries": [{"name": "b"},{"name": "a"}],"ranks": [{"score": 2},{"score": -1}]})"))) == sorted);
}

TEST_CASE("building an invalid message traps") {
  const flatbuffers::String* const missing = nullptr;
  CHECK(built<Label>(missing, std::uint8_t{1}).contains("Label lacks a required field"));
  CHECK(built<drawing::Index>(std::tuple(table<Entry>("a"), table<Entry>(missing)), absent)
            .contains("Entry lacks a required"));
  CHECK(built<drawing::Index>(std::tuple(absent), absent).contains("must not be absent"));
  CHECK(built<Figure>(Shape::Label, table<Circle>(1), absent, absent).contains("must have the type"));
  CHECK(built<Figure>(Shape::NONE, absent, absent, std::tuple("c")).contains("one type for each value"));
}

TEST_CASE("every received field can be forwarded") {
  const Bytes payload = must(parsed<Drawing>(full_drawing));
  const Drawing& m = decode<Drawing>(payload.data());
  const Figure& f = *m.figure();
  const Lists& l = *m.lists();
  const Numbers& n = *m.numbers();
  CHECK(built<Drawing>(m.options(), table<Figure>(f.shape_type(), f.shape(), f.parts_type(), f.parts()),
                       table<Lists>(l.circles(), *l.names(), l.points(), l.flags(), l.colors()),
                       table<Numbers>(n.floats(), n.precise(), n.large(), n.style(), n.matrix()),
                       table<Envelope>(m.envelope()->inner(), m.envelope()->extra())) == full_drawing);
  CHECK(built<Circle>(*f.parts()->GetAs<Circle>(0)) == R"({"radius": 0})");
}

TEST_CASE("generated code reads a message that was parsed from JSON") {
  const Bytes payload = must(parsed<Drawing>(full_drawing));
  REQUIRE(verify<Drawing>(payload));
  const Drawing& m = decode<Drawing>(payload.data());
  CHECK(m.options()->limit() == INT64_MIN);
  CHECK(m.numbers()->style() == (Style::Bold | Style::Hidden));
  CHECK(m.lists()->names()->Get(1)->str() == "\xff");
  CHECK(m.envelope()->inner_nested_root()->options()->limit() == 1);
  CHECK(m.envelope()->extra_flexbuffer_root().AsMap()["a"].AsVector()[0].AsInt32() == -1);
  CHECK(printed<Drawing>(payload) == full_drawing);
}

TEST_CASE("data that the schema does not describe is preserved in $raw") {
  const Bytes newer = encoded<Label>("a", std::uint8_t{1});
  CHECK(printed<Entry>(newer).starts_with(R"({"name": "a","$unknown_fields": [1],"$raw": ")"));
  CHECK(must(parsed<Entry>(printed<Entry>(newer))) == newer);
  const auto member = [](flatbuffers::FlatBufferBuilder& fbb) { return CreateCircle(fbb, 1).Union(); };
  CHECK(built<Figure>(Shape{99}, member, absent, absent).starts_with(R"({"shape_type": 99,"shape": null,"$raw": ")"));
  flatbuffers::FlatBufferBuilder fbb;
  fbb.Finish(CreateNumbers(fbb, 0, std::nan("7"), 0U, Style{5}));
  const auto with_payload = std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize()));
  CHECK(printed<Numbers>(Bytes(with_payload.begin(), with_payload.end())).contains(R"("style": 5,"$raw")"));
}

TEST_CASE("nested buffers and FlexBuffers are verified") {
  const std::vector<std::uint8_t> hello{'h', 'e', 'l', 'l', 'o'};
  CHECK(printed<Envelope>(foreign_envelope(&hello, nullptr)) == "rejected");
  CHECK(printed<Envelope>(foreign_envelope(nullptr, &hello)) == "rejected");
  std::vector<std::uint8_t> key{'k', 0, 2, flexbuffers::FBT_KEY << 2, 1};
  CHECK(printed<Envelope>(foreign_envelope(nullptr, &key)) == R"({"extra": "k"})");
  const std::vector<std::uint8_t> misaligned{0, 'k', 0, 2, flexbuffers::FBT_KEY << 2 | 1, 1};
  CHECK(printed<Envelope>(foreign_envelope(nullptr, &misaligned)) == "rejected");
  key[1] = 'x';
  CHECK(printed<Envelope>(foreign_envelope(nullptr, &key)) == "rejected");
}

TEST_CASE("FlexBuffer typed vectors, blobs and large integers survive JSON") {
  const auto envelope = [](const auto& write) {
    flexbuffers::Builder flex;
    write(flex);
    flex.Finish();
    return foreign_envelope(nullptr, &flex.GetBuffer());
  };
  const std::int32_t numbers[] = {-1, 2, 300};
  CHECK(printed<Envelope>(envelope([&](auto& flex) { flex.Vector(numbers, 3); })) == R"({"extra": [-1,2,300]})");
  const Bytes blob = envelope([](auto& flex) { flex.Blob("\xff", 1); });
  CHECK(printed<Envelope>(blob).starts_with(R"({"extra": {"base64": "/w=="},"$raw": ")"));
  CHECK(must(parsed<Envelope>(printed<Envelope>(blob))) == blob);
  const auto* const large = R"({"extra": 18446744073709551615})";
  CHECK(printed<Envelope>(must(parsed<Envelope>(large))) == large);
}

TEST_CASE("the depth limit applies across nested buffers") {
  Bytes payload = must(parsed<Drawing>(R"({"options": {}})"));
  for (unsigned depth = 2; depth <= max_message_depth; depth += 2) {
    CHECK(printed<Drawing>(payload) != "rejected");
    payload = encoded<Drawing>(absent, absent, absent, absent, table<Envelope>(payload, absent));
  }
  CHECK(printed<Drawing>(payload) == "rejected");
}

TEST_CASE("sharing is accepted up to max_message_expansion") {
  const auto shared = [](std::size_t times) {
    const auto names = [&](flatbuffers::FlatBufferBuilder& fbb) {
      return fbb.CreateVector(std::vector(times, fbb.CreateString(std::string(4000, 'x'))));
    };
    return fbs::verify_message(type_of<Lists>(), encoded<Lists>(absent, names, absent, absent, absent));
  };
  CHECK(shared(max_message_expansion));
  CHECK_FALSE(shared(2 * max_message_expansion));
}

TEST_CASE("the JSON of a message with shared strings is proportional to its size") {
  const auto names = [](flatbuffers::FlatBufferBuilder& fbb) {
    return fbb.CreateVector(std::vector(max_message_expansion, fbb.CreateString(std::string(4000, '\1'))));
  };
  const auto payload = encoded<Lists>(absent, names, absent, absent, absent);
  const std::string json = fbs::message_to_json(type_of<Lists>(), payload);
  CHECK(json.starts_with(R"({"$raw")"));
  CHECK(fbs::message_from_json(type_of<Lists>(), json).value() == payload);
  std::string out = "kept";
  CHECK_FALSE(fbs::append_json(out, type_of<Lists>(), payload, fbs::JsonStyle::web, 10'000));
  CHECK(out == "kept");
}

TEST_CASE("a JSON error names the field") {
  for (const auto& [json, error] : std::initializer_list<std::pair<const char*, const char*>>{
           {R"({"lists": {"points": [{"x": 32768,"y": 0}]}})",
            "lists.points[0].x must be an integer from -32768 to 32767"},
           {R"({"numbers": {"large": -1}})", "large must be an integer from 0"},
           {R"({"numbers": {"floats": [1e39]}})", "floats[0] must be a 32-bit"},
           {R"({"options": {"color": "Pink"}})", "color must be one of Red, Green, Blue"},
           {R"({"figure": {"shape": {}}})", "shape_type is required"},
           {R"({"figure": {"shape": {},"shape_type": "Label"}})", "shape.text is required"},
           {R"({"figure": {"shape": {},"shape_type": "NONE"}})", "shape_type must name a member of the union"},
           {R"({"figure": {"parts": [{},{}],"parts_type": ["Circle"]}})", "parts_type must be an array with one type"},
           {R"({"numbers": {"matrix": {"cells": [1,2,3],"corners": []}}})", "cells must be an array of 2 elements"},
           {R"({"lists": {"names": [1]}})", "names[0] must be a string"},
           {R"({"lists": {"names": [{"base64": " /w=="}]}})", "base64 must be a base64 string"},
           {R"({"envelope": {"inner": {"x": 1}}})", "inner.x is not a field"}})
    check_error(parsed<Drawing>(json), ErrorCode::usage, error);
}

/// Parses and prints a Drawing in the web style, or returns the error.
std::string through_web(std::string_view json) {
  const auto payload = fbs::message_from_json(type_of<Drawing>(), json, fbs::JsonStyle::web);
  return payload ? fbs::message_to_json(type_of<Drawing>(), *payload, fbs::JsonStyle::web) : payload.error().message;
}

TEST_CASE("the web style prints 64-bit integers as strings and fills in defaults") {
  CHECK(through_web(web_drawing) == web_drawing);
  CHECK(through_web("{\n\t\"numbers\": {\"large\": 9007199254740993},\r\n\"options\": {}}") ==
        R"({"options":{},"numbers":{"precise":0.0,"large":"9007199254740993","style":""}})");
  CHECK(through_web(R"({"figure":{"shape":{"text":""},"shape_type":"Label"}})").contains(R"("fontSize":12)"));
  CHECK(through_web(R"({"envelope":{"extra":[7,9007199254740993]}})").contains(R"([7,"9007199254740993"])"));
}

TEST_CASE("the web style accepts the unusual values that it prints") {
  for (const char* json : {R"({"numbers":{"floats":["nan","-nan","inf"],"precise":"-inf","large":"0","style":4}})",
                           R"({"options":{"color":7}})",
                           R"({"figure":{"shape_type":"Circle","shape":null,"parts_type":[99],"parts":[null]}})"})
    CHECK(through_web(json) == json);
}

TEST_CASE("the web style rejects what the schema does not declare, and names the field") {
  using namespace std::string_literals;
  for (const auto& [json, error] : std::initializer_list<std::pair<std::string, const char*>>{
           {R"({"options":{"limit":1,"limit":1}})", "options.limit is given twice"},
           {R"({"envelope":{"extra":{"a":1,"a":2}}})", "envelope.extra.a is given twice"},
           {R"({"options":{"limit":"9223372036854775808"}})", "options.limit must be an integer"},
           {R"({"options":{"limit":1.5}})", "options.limit must be an integer"},
           {R"({"options":{"limit":""}})", "options.limit must be an integer"},
           {R"({"numbers":{"large":18446744073709551616}})", "numbers.large must be an integer"},
           {R"({"numbers":{"large":"-1"}})", "numbers.large must be an integer"},
           {R"({"numbers":{"precise":"NaN"}})",
            R"(numbers.precise must be a 64-bit floating-point number, "nan", "inf")"},
           {R"({"numbers":{"precise":1e999}})", "numbers.precise is not valid JSON"},
           {R"({"numbers":{"floats":[1,NaN]}})", "numbers.floats[1] is not valid JSON"},
           {R"({"numbers":{"style":"Bold Thin"}})", "numbers.style must be one of"},
           {R"({"options":{"color":128}})", "options.color must be one of"},
           {R"({"lists":{"flags":[1]}})", "lists.flags[0] must be true or false"},
           {R"({"lists":{"points":[{"x":1,"y":2},{"x":1}]}})", "lists.points[1].y is required"},
           {"{\"lists\":{\"names\":[\"\xff\"]}}", "lists.names[0] is not valid JSON"},
           {"{\"lists\":{\"names\":[\"\\\"\n\"]}}", "lists.names[0] is not valid JSON"},
           {R"({"figure":{"shape_type":"Circle"}})", "figure.shape is required"},
           {R"({"$raw":""})", "$raw is not a field"},
           {"{}\0x"s, "Drawing is not valid JSON"},
           {R"({"lists":)" + std::string(100'000, '['), "[0] is nested too deeply"}})
    CHECK_MESSAGE(through_web(json).contains(error), through_web(json));
}

TEST_CASE("the number of values in a message is limited") {
  std::string values = "[0";
  for (int i = 1; i < 32'768; ++i) values += ",0";
  CHECK(through_web(R"({"envelope":{"extra":)" + values + "]}}").contains("envelope.extra exceeds the limit"));
  CHECK(fbs::JsonDocument(3).parse("[1,2]").has_value());
  CHECK_FALSE(fbs::JsonDocument(3).parse("[1,2,3]").has_value());
}

Bytes mutated(Bytes bytes, unsigned seed) {
  std::mt19937 random(seed);
  for (unsigned edits = 0; edits <= seed % 3; ++edits) {
    const std::size_t at = random() % bytes.size();
    bytes[at] = static_cast<std::byte>(random() % (seed % 2 == 0 ? 256 : 32));
  }
  return bytes;
}

TEST_CASE("every accepted mutation of a message survives JSON and forwarding") {
  const Bytes valid = must(parsed<Drawing>(full_drawing));
  unsigned accepted = 0;
  for (unsigned seed = 0; seed < 2000; ++seed) {
    CAPTURE(seed);
    if (check_round_trip(mutated(valid, seed))) ++accepted;
  }
  CHECK(accepted > 200);
}

TEST_CASE("both verifiers accept the same messages of a simple type") {
  REQUIRE(type_of<Label>().is_simple);
  CHECK_FALSE(type_of<Options>().is_simple);
  const Bytes valid = encoded<Label>("text", std::uint8_t{1});
  for (unsigned seed = 0; seed < 5000; ++seed) {
    CAPTURE(seed);
    const Bytes payload = mutated(valid, seed);
    REQUIRE(verify<Label>(payload) == fbs::verify_message(type_of<Label>(), payload));
  }
}

TEST_CASE("a mutated schema is either rejected or safe to print with") {
  const Bytes payload = must(parsed<Drawing>(full_drawing));
  unsigned accepted = 0;
  for (unsigned seed = 0; seed < 1000; ++seed) {
    CAPTURE(seed);
    fbs::MessageTypes types;
    if (!types.add(mutated({binary_schema().begin(), binary_schema().end()}, seed))) continue;
    const fbs::Object* const type = types.find(message_id<Drawing>);
    if (type == nullptr || !fbs::verify_message(*type, payload)) continue;
    CHECK(fbs::message_to_json(*type, payload).ends_with('}'));
    ++accepted;
  }
  CHECK(accepted > 100);
}

}  // namespace lockstep::message_json_test
