//! Bodies: requests are parsed and responses written without copies. The `OpenAPI` description is derived from these types.

pub(crate) mod fields;
pub(crate) mod json_text;
pub(crate) mod layout;
pub(crate) mod many_fields;
pub(crate) mod option_fields;
pub(crate) mod pieces;
pub(crate) mod redis_replies;
pub(crate) mod render;
pub(crate) mod render_cluster;
pub(crate) mod split_body;
pub(crate) mod status;
