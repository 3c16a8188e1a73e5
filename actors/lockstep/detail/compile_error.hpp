// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reports a misuse of the SDK with a compile error that names the actor, the message or the field:
///
///     if constexpr (!Handles<A, M>) compile_error<"{0} has no handler for {1}; add one", A, M>();
///
/// A computed static_assert message and the reason of a deleted function are C++26. g++ and clang accept both in C++23,
/// so this header silences their warning.

#include <array>
#include <cstddef>
#include <string_view>

// clang-format off
#define LOCKSTEP_ALLOW_CXX26(...)                            \
  _Pragma("GCC diagnostic push")                             \
  _Pragma("GCC diagnostic ignored \"-Wc++26-extensions\"")   \
  __VA_ARGS__;                                               \
  _Pragma("GCC diagnostic pop")                              \
  static_assert(true)
// clang-format on

/// Deletes the copy constructor of a container.
#define LOCKSTEP_DELETE_COPY(Type)                                                                                   \
  LOCKSTEP_ALLOW_CXX26(Type(const Type&) = delete ("lockstep: a String or a container, and a struct that has one, "  \
                                                   "cannot be copied implicitly; take a reference, or call clone() " \
                                                   "on the String or container"))

namespace lockstep::detail {

template <std::size_t Size>
struct NameLiteral {
  consteval NameLiteral(const char (&literal)[Size]) {
    for (std::size_t i = 0; i < Size; ++i) text[i] = literal[i];
  }
  char text[Size] = {};
};

/// The message of a static_assert. Text that does not fit is dropped.
class ErrorText {
 public:
  constexpr ErrorText& operator<<(std::string_view text) {
    for (const char c : text.substr(0, chars_.size() - size_)) chars_[size_++] = c;
    return *this;
  }
  [[nodiscard]] constexpr const char* data() const { return chars_.data(); }
  [[nodiscard]] constexpr std::size_t size() const { return size_; }

 private:
  std::array<char, 2048> chars_ = {};
  std::size_t size_ = 0;
};

/// Returns the position of the first `wanted`, or the size of `text`. std::string_view::find() compares a pointer with
/// null, which is no constant expression under the SDK's -fno-delete-null-pointer-checks.
constexpr std::size_t position_of(char wanted, std::string_view text) {
  std::size_t at = 0;
  while (at != text.size() && text[at] != wanted) ++at;
  return at;
}

/// Returns a signature that ends in "T = C++ name]", with both g++ and clang.
template <class T>
constexpr const char* signature_with() {
  return __PRETTY_FUNCTION__;
}

/// Writes what a placeholder stands for. A subject is the name of its type, unless it has a write_subject().
template <class Subject>
constexpr void write_subject(ErrorText& text) {
  if constexpr (requires { Subject::write_subject(text); }) {
    Subject::write_subject(text);
  } else {
    const std::string_view signature = signature_with<Subject>();
    const std::size_t start = position_of('=', signature) + 2;
    text << signature.substr(start, signature.size() - 1 - start);
  }
}

/// A subject that stands for a name, such as that of an index.
template <NameLiteral name>
struct NamedSubject {
  static constexpr void write_subject(ErrorText& text) { text << name.text; }
};

/// Replaces each placeholder in `format`, from {0} to {9}, by the subject with that number.
template <class... Subjects>
constexpr ErrorText format_error(std::string_view format) {
  constexpr std::array<void (*)(ErrorText&), sizeof...(Subjects)> writers{write_subject<Subjects>...};
  ErrorText text;
  text << "lockstep: ";

  for (std::size_t at = position_of('{', format); at != format.size(); at = position_of('{', format)) {
    text << format.substr(0, at);
    writers[static_cast<std::size_t>(format[at + 1] - '0')](text);
    format.remove_prefix(at + 3);
  }
  return text << format;
}

/// Fails to compile. The return type is deduced, so that the compiler reports this error before any that follows from
/// the same mistake.
template <NameLiteral format, class... Subjects>
constexpr auto compile_error() {
  LOCKSTEP_ALLOW_CXX26(static_assert(false, format_error<Subjects...>(format.text)));
}

}  // namespace lockstep::detail
