# SPDX-License-Identifier: Apache-2.0
# Checks the SDK's compile-time errors. Each file must compile normally and fail with -DFAIL.
expect_error = find_program('expect_error.sh')
compile = compiler_command + ['-std=c++23', '-fsigned-char',
  '-I' + meson.project_source_root() / 'base/include', '-I' + meson.project_source_root() / 'actors']
compile_only = compile + '-fsyntax-only'
case_inputs = [test_messages]
if get_option('precompiled')
  case_inputs += custom_target(input: 'pch.hpp', output: 'pch.hpp.gch', depfile: 'pch.d',
    command: [compile, '-MD', '-MF', '@DEPFILE@', '-o', '@OUTPUT@', '-c', '@INPUT@'])
  compile_only += ['-include', meson.current_build_dir() / 'pch.hpp']
endif

with_messages = ['-I' + meson.project_build_root() / 'actors']

# Each case lists the file name, a regex for the expected error, and extra compiler arguments.
compile_fail_cases = [
  ['padding', 'padding bytes, which make the state hash nondeterministic; reorder or widen its fields', []],
  ['padding_in_element', 'padding bytes, which make the state hash nondeterministic; reorder or widen its fields', []],
  ['padding_in_map', 'padding_after.*Seat.*"held".* 7', []],
  ['float', 'float or double, whose results differ .* use lockstep::Fixed', []],
  ['float_in_container', 'float or double, whose results differ .* use lockstep::Fixed', []],
  ['long_double', 'long double, .* use lockstep::Fixed', []],
  ['plain_char', 'plain char .* use std::int8_t or std::uint8_t', []],
  ['pointer', 'contains a pointer, .* a key, an index or a lockstep::Pool handle', []],
  ['pointer_on_stack', 'contains a pointer, .* a key, an index or a lockstep::Pool handle', []],
  ['reference', 'contains a reference, .* a key, an index or a lockstep::Pool handle', []],
  ['virtual', 'virtual functions, .* use an enum field and a switch', []],
  ['std_container', 'std container, .* use lockstep::Vector, String, Map', []],
  ['opaque_class', 'class with constructors or private fields, .* make it a plain aggregate', []],
  ['base_class', 'base class, .* make the base a field', []],
  ['union', 'contains a union, .* use an enum and separate fields', []],
  ['too_many_fields', 'more than 32 fields .* group them into nested structs', []],
  ['missing_handler', 'Receives has no handler; add `void on.const Message&', with_messages],
  ['query_and_handler', 'both a handler and a query handler; .* use a separate message type for the query', with_messages],
  ['wrong_argument', 'arguments do not match .* pass one value per field, in schema order', with_messages],
  ['not_received', 'target actor does not list this message in Receives; add it there', with_messages],
  ['not_a_message', 'message list is not a message; list tables or structs that flatc generated', with_messages],
  ['duplicate_message', 'listed twice, or the names .* list each once, or rename', with_messages],
  ['duplicate_actor', 'two actor types have the same name or name hash; rename one of them', with_messages],
  ['in_both_lists', 'listed in both Accepts and Receives; keep it in Accepts if', with_messages],
  ['not_accepted', 'does not list this message in Accepts, so clients cannot send it', with_messages],
  ['creates_unlisted', 'Creates must list one or more messages from Accepts or Receives', with_messages],
  ['call_without_failed', 'a Call needs a handler for each outcome; .* `void failed', with_messages],
  ['may_read_not_const', 'may_read.. would never be called; declare it as public', with_messages],
  ['unknown_public_stream', 'PublicStreams lists .* not a stream field', with_messages],
  ['no_name', 'actor type has no name; add `static constexpr auto name', with_messages],
]

foreach case : compile_fail_cases
  test(case[0], expect_error, suite: 'compile_fail', depends: case_inputs,
    args: [files(case[0] + '.cpp'), case[1]] + compile_only + case[2])
endforeach

test('compiler_options', find_program('compiler_options.sh'), suite: 'compile_fail', args: cpp.cmd_array())
