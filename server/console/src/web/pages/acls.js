// Access control lists.

import { call } from "../api.js";
import { openDialog } from "../dialog.js";
import { fill, h, icon } from "../dom.js";
import { notice } from "../view.js";
import { badge, button, field, header, pagedTable, select, toast } from "../widgets.js";

/** @typedef {Record<"principal" | "host" | "resourceType" | "patternType" | "resourceName" | "operation" | "permission", string>} Acl */

const RESOURCE_TYPES = ["Topic", "Group", "Cluster", "TransactionalId", "DelegationToken", "User"];
const OPERATIONS = [
  "Read", "Write", "Describe", "Create", "Delete", "Alter", "DescribeConfigs", "AlterConfigs",
  "ClusterAction", "IdempotentWrite", "CreateTokens", "DescribeTokens", "TwoPhaseCommit", "All",
];

/** @param {() => void} onCreated */
function createAcl(onCreated) {
  const inputs = {
    principal: h("input", { required: true, placeholder: "User:name" }),
    host: h("input", { required: true, value: "*" }),
    resourceType: select(RESOURCE_TYPES),
    patternType: select(["Literal", "Prefixed"]),
    resourceName: h("input", { required: true, placeholder: "A name, a prefix or *" }),
    operation: select(OPERATIONS),
    permission: select(["Allow", "Deny"]),
  };
  inputs.resourceType.addEventListener("change", () => {
    if (inputs.resourceType.value === "Cluster") inputs.resourceName.value = "kafka-cluster";
  });
  openDialog({
    title: "Create ACL",
    action: "Create",
    body: [
      h("div", "fields", field("Principal", inputs.principal), field("Host", inputs.host)),
      h("div", "fields", field("Permission", inputs.permission), field("Operation", inputs.operation)),
      h("div", "fields", field("Resource type", inputs.resourceType), field("Pattern", inputs.patternType)),
      field("Resource name", inputs.resourceName),
    ],
    async submit() {
      await call("acls.create", Object.fromEntries(Object.entries(inputs).map(([key, input]) => [key, input.value])));
      toast("Created the ACL");
      onCreated();
    },
  });
}

/**
 * @param {Acl} acl
 * @param {() => void} onDeleted
 */
function deleteAcl(acl, onDeleted) {
  const verb = acl.permission === "Allow" ? "allows" : "denies";
  const resource = `${acl.resourceType} ${acl.resourceName} (${acl.patternType.toLowerCase()})`;
  openDialog({
    title: "Delete ACL",
    action: "Delete ACL",
    danger: true,
    body: h("p", "", `This deletes the ACL that ${verb} `, h("strong", "", acl.principal), ` to ${acl.operation} on `, h("strong", "", resource), "."),
    async submit() {
      const { deleted } = await call("acls.delete", acl);
      toast(deleted > 0 ? "Deleted the ACL" : "The ACL was already deleted");
      onDeleted();
    },
  });
}

/** @param {import("../view.js").View} view */
export function aclsPage(view) {
  const status = h("div", "status");
  const create = button([icon("plus"), "Create ACL"], () => createAcl(list.refresh), "primary");
  /** @type {import("../widgets.js").Column<Acl>[]} */
  const columns = [
    ["Principal", (acl) => h("span", "name", acl.principal), "wrap"],
    ["Permission", (acl) => badge(acl.permission === "Allow" ? "good" : "bad", acl.permission)],
    ["Operation", (acl) => acl.operation],
    ["Resource type", (acl) => acl.resourceType],
    ["Resource name", (acl) => h("code", "", acl.resourceName), "wrap"],
    ["Pattern", (acl) => acl.patternType],
    ["Host", (acl) => h("code", "", acl.host)],
    ["", (acl) => !view.readOnly && button("Delete", () => deleteAcl(acl, list.refresh), "small quiet danger"), "row-actions"],
  ];
  const list = pagedTable(view, {
    noun: "ACLs",
    async load(query, signal) {
      const page = await call("acls.list", query, signal);
      create.disabled = !page.enabled;
      fill(status, !page.enabled && notice("info", "This cluster has no authorizer, so every client may do everything. Set ",
        h("code", "", "authorizer.class.name"), " to use ACLs."));
      return page;
    },
    columns,
  });
  return [header("ACLs", { actions: !view.readOnly && create }), status, list.element];
}
